"""The functions that an application calls. They can be imported without SQLAlchemy."""

from __future__ import annotations

import inspect
import os
import sqlite3
from collections.abc import Callable
from functools import partial, update_wrapper
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, Concatenate, Protocol, overload

from ....base.errors import ConfigurationError
from ....base.signatures import signature_of
from ...machine_codecs import _function_of
from ...protocols import ApplyContext

if TYPE_CHECKING:
    from alembic.config import Config
    from sqlalchemy import MetaData
    from sqlalchemy.orm import Session, sessionmaker

    from .sessions import Maker


type _Lending[**P, R] = Callable[Concatenate[sqlite3.Connection, P], R]


class _Decorator[S](Protocol):
    def __call__[**P, R](self, function: Callable[Concatenate[S, P], R], /) -> _Lending[P, R]: ...


# A class and a sessionmaker are callable too, so the overloads overlap. The first one wins, as it does at run time.
@overload
def with_session[S: Session](function: type[S] | sessionmaker[S]) -> _Decorator[S]: ...  # type: ignore[overload-overlap]
@overload
def with_session[**P, R](function: Callable[Concatenate[Session, P], R]) -> _Lending[P, R]: ...
def with_session(function: Callable[..., Any]) -> Callable[..., Any]:
    """Give an ``apply``, a migration or a query of a :class:`SqliteMachine` a SQLAlchemy session in place of ``db``.

    The session is new for each call, and is flushed when the function returns. ``commit``, ``rollback`` and
    ``begin_nested`` act within the proposal, also on what it has enqueued: an exception still undoes all of it.
    A call with a session in place of ``db`` uses that session.

    For sessions of your own, write ``@with_session(Session)``, with a subclass such as SQLModel's or with a
    ``sessionmaker``. Its options and listeners apply, and its engine is not used.

    With ``apply_on="all"``, the first use of a column default that Python computes logs a warning.
    """
    _require_sqlalchemy()
    from . import sessions

    make = sessions.maker_of(function)
    return _lending(sessions.PLAIN, function) if make is None else partial(_lending, make)


def _lending[**P, R](make: Maker, function: Callable[Concatenate[Any, P], R]) -> _Lending[P, R]:
    from . import sessions

    if inspect.iscoroutinefunction(function) or inspect.isgeneratorfunction(function):
        raise ConfigurationError(f"{function.__name__} is async or a generator", next_step="pass a plain function")

    def call(db: sqlite3.Connection, /, *arguments: P.args, **named: P.kwargs) -> R:
        return sessions.run(db, lambda session: function(session, *arguments, **named), make)

    # Copy the annotations for the codecs, and name the function and the library for the hash of the build.
    update_wrapper(call, _function_of(function))
    vars(call).update(__signature__=signature_of(function), _library=sessions.LIBRARY)
    return call


def schema_sql(metadata: MetaData) -> str:
    """The SQL that creates the tables of a SQLAlchemy ``MetaData``, for the ``schema`` of a :class:`SqliteMachine`.

    Save it before the first release. The schema must never change, and this text does with the models or SQLAlchemy.
    """
    _require_sqlalchemy()
    from .dialect import creating

    return creating(metadata)


def alembic_upgrade(
    scripts: str | os.PathLike[str] | Config, revision: str, *, removed: bool = False, **options: Any
) -> Callable[[sqlite3.Connection, ApplyContext], None]:
    """A migration that upgrades to an Alembic revision, for a :class:`SqliteMachine` with ``apply_on="leader"``.

    ``scripts`` is the folder that has ``env.py``, or Alembic's ``Config``. ``revision`` is a whole id. ``env.py`` is
    not run, so pass as ``options`` what it gives to ``context.configure``, such as ``version_table``.

    If the database has tables but no recorded revision, as in a test, it counts as being just before this one. So give
    each revision a migration of its own. If you delete a revision that has run, keep its migration with
    ``removed=True``, which then does nothing. Raises :class:`ConfigurationError`.
    """
    if find_spec("alembic") is None:
        raise ConfigurationError("Alembic is not installed", next_step="pip install alembic")
    from .revisions import Removed, Upgrade

    return Removed(revision) if removed else Upgrade(scripts, revision, options)


def _require_sqlalchemy() -> None:
    if find_spec("sqlalchemy") is None:
        raise ConfigurationError(
            "SQLAlchemy is not installed", next_step="pip install '/path/to/fencepost[sqlalchemy]'"
        )
