"""Puts Django's SQL functions on a connection. Every node needs them, because it replays the leader's statements."""

import sqlite3
from contextlib import closing
from types import SimpleNamespace
from typing import Any

from django.db.backends.sqlite3._functions import register

from ...machines.sqlite.preparing import Preparation
from ...machines.sqlite.statements import refused
from ...machines.sqlite.writer import Writer


def add(hook: Preparation) -> None:
    db = hook._open()

    def define(name: str, count: int, function: Any, deterministic: bool = False) -> None:
        def unless_replayed(*arguments: object) -> Any:
            if isinstance(db, Writer) and (not db.is_recording or vars(db)["run"].__self__._running):
                db.refusal = refused(f"{name}() in a statement that writes", "choose the value in Python")
                raise db.refusal
            return function(*arguments)

        if deterministic:
            hook.create_function(name, count, function)
        else:  # ``hook`` registers every function as deterministic, so order_by("?") would get one value for all rows.
            sqlite3.Connection.create_function(db, name, count, unless_replayed)

    with closing(sqlite3.connect(":memory:")) as plain:  # Django queries this to see which functions SQLite lacks.
        register(SimpleNamespace(create_function=define, create_aggregate=hook.create_aggregate, execute=plain.execute))
    vars(db)["has_django_functions"] = True
