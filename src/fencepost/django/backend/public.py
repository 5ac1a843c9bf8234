"""The functions that an application calls. They can be imported without Django."""

import inspect
import sqlite3
from collections.abc import Callable, Sequence
from functools import update_wrapper
from typing import Any, Concatenate, cast

from ...base.errors import ConfigurationError
from ...base.signatures import signature_of
from ...machines.machine_codecs import _function_of
from ...machines.protocols import ApplyContext
from ...machines.sqlite.preparing import Preparation


def with_django[**P, R](function: Callable[Concatenate[Any, P], R]) -> Callable[Concatenate[sqlite3.Connection, P], R]:
    """Let an ``apply``, a migration or a query of a :class:`SqliteMachine` use Django's ORM.

    The function gets Django's connection in place of ``db``. The machine needs ``apply_on="leader"`` and
    :func:`add_django_functions`, and the database's ``ENGINE`` must be ``"fencepost.django.backend"``.
    ``atomic`` acts within the proposal. A call with Django's connection in place of ``db`` just calls the function.
    """
    from . import loans

    if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
        raise ConfigurationError(f"{function.__name__} is async or a generator", next_step="pass a plain function")

    def call(db: sqlite3.Connection, /, *arguments: P.args, **named: P.kwargs) -> R:
        return loans.run(db, lambda connection: function(connection, *arguments, **named))

    update_wrapper(call, _function_of(function))  # The codecs come from the annotations.
    vars(call)["__signature__"] = signature_of(function)
    return call


def django_migration(*names: str, removed: Sequence[str] = ()) -> Callable[[sqlite3.Connection, ApplyContext], object]:
    """A migration of a :class:`SqliteMachine` that applies Django's migrations, named as in ``"shop.0002_note"``.

    It also applies those on which they depend, and skips those that the database has. It never goes backwards.
    Raises :class:`ConfigurationError` for a name that the project lacks; move that to ``removed`` if it has run.
    """
    from .migrating import migration

    return with_django(migration(names, removed))


def add_django_functions(db: sqlite3.Connection) -> None:
    """The ``on_connect`` of a :class:`SqliteMachine` that runs Django. It adds the functions that Django's SQL uses."""
    from . import functions

    functions.add(cast(Preparation, db))
