"""Creates the tables if the application's migrations are turned off, as they are in many test runs.

Django then calls ``migrate --run-syncdb``, which by itself creates only the tables of models.
"""

from collections.abc import Sequence
from traceback import walk_stack
from typing import Any

from django.db import connections
from django.db.migrations.loader import MigrationLoader
from django.db.models.signals import post_migrate

from ..application.migrations import TABLES
from .operations import AddTables


def create_tables(sender: Any, signal: Any, using: str, plan: Sequence[Any] = (), **_: Any) -> None:
    """Receives ``pre_migrate`` and ``post_migrate``. As with models, tables that exist are not altered.

    The first signal comes in time for other receivers that enqueue. But if other applications have migrations to apply,
    one of those may create the tables, and would fail if they existed.
    """
    if MigrationLoader.migrations_module(sender.label)[0] is not None or not _is_synchronised(sender.label):
        return
    connection = connections[using]
    if (signal is post_migrate or not plan) and not set(TABLES) <= set(connection.introspection.table_names()):
        with connection.schema_editor() as editor:
            AddTables([]).database_forwards(sender.label, editor, None, None)


def _is_synchronised(label: str) -> bool:
    """Whether ``migrate --run-syncdb`` is running for this application. The signals do not carry the options."""
    for frame, _ in walk_stack(None):
        if frame.f_globals.get("__name__") == "django.core.management.commands.migrate":
            options = frame.f_locals.get("options", {})
            return bool(options.get("run_syncdb")) and options.get("app_label") in (None, label)
    return False
