"""What ``on_connect`` gets in place of a connection. It can add functions, collations and extensions, and no more."""

import math
import re
import sqlite3
from collections.abc import Callable, Collection
from contextlib import closing
from functools import cache
from typing import Any, NoReturn, cast

from ...base.errors import ConfigurationError, ProposalRejected
from ...storage.shortage import shortage_behind
from .functions import REPLACED
from .statements import OWN_PREFIX, refused
lazy from .connection import Connection

OnConnect = Callable[[sqlite3.Connection], object]

_COMPARING = {"abs", "count", "glob", "group_concat", "hex", "instr", "length", "printf", "substr", "sum", "typeof"}
"""Replicas are compared with these functions, so the application may not replace them."""
_LOADS_EXTENSIONS = hasattr(sqlite3.Connection, "enable_load_extension")


def _regexp(pattern: str | None, text: str | None) -> bool | None:
    return None if pattern is None or text is None else re.search(pattern, text) is not None


def _floor(number: float | None) -> float | None:
    return None if number is None else type(number)(math.floor(number))


@cache
def _lacking() -> dict[str, tuple[int, Callable[..., Any]]]:
    """The functions that SQLAlchemy needs and SQLite lacks. If a session added them, a restart would lose them."""
    lacking: dict[str, tuple[int, Callable[..., Any]]] = {}
    with closing(sqlite3.connect(":memory:")) as plain:
        for name, count, function in (("regexp", 2, _regexp), ("floor", 1, _floor)):
            try:
                plain.execute(f'SELECT "{name}"({", ".join("1" * count)})')
            except sqlite3.OperationalError:
                lacking[name] = count, function
    return lacking


def prepare(db: Connection, on_connect: OnConnect | None) -> Collection[str]:
    """Add the functions, and return those that the rules before version 2 hide. Raises :class:`ConfigurationError`."""
    preparation = Preparation(db)
    for name, (count, function) in _lacking().items():
        preparation.create_function(name, count, function)
    if on_connect is None:
        return _lacking().keys()
    try:
        on_connect(cast("sqlite3.Connection", preparation))
    except Exception as error:
        raise ConfigurationError(
            f"on_connect failed for {db.path}: {type(error).__name__}: {error}", next_step="correct it"
        ) from error
    finally:
        preparation.end()
    return ()


class Preparation:
    def __init__(self, db: Connection) -> None:
        self._db: Connection | None
        object.__setattr__(self, "_db", db)

    def end(self) -> None:
        if _LOADS_EXTENSIONS:  # SQL could otherwise load any file.
            self.enable_load_extension(False)
        object.__setattr__(self, "_db", None)

    def create_function(self, name: str, narg: int, func: Callable[..., Any], *, deterministic: bool = True) -> None:
        """Always mark the function as deterministic, or SQLite would call an index that uses it damaged."""
        db = self._defining(name)
        sqlite3.Connection.create_function(db, name, narg, _reporting(db, name, func), deterministic=True)

    def create_aggregate(self, name: str, n_arg: int, aggregate_class: Callable[[], Any]) -> None:
        db = self._defining(name)
        sqlite3.Connection.create_aggregate(db, name, n_arg, _aggregate(db, name, aggregate_class))

    def create_window_function(self, name: str, num_params: int, aggregate_class: Callable[[], Any], /) -> None:
        db = self._defining(name)
        sqlite3.Connection.create_window_function(db, name, num_params, _aggregate(db, name, aggregate_class))

    def create_collation(self, name: str, compare: Callable[[str, str], int], /) -> None:
        if name.lower() == "binary":
            raise refused(f"replacing the collation {name}", "fencepost depends on it")
        db = self._open()

        def collate(first: str, second: str) -> int:
            db.has_called_out = True
            try:
                return compare(first, second)
            except Exception as error:
                # SQLite cannot be told, and goes on. An index may now be out of order, so the whole command must fail.
                db.fault = db.fault or _failure(f"the collation {name}", error)
                return (first > second) - (first < second)

        sqlite3.Connection.create_collation(db, name, collate)

    def enable_load_extension(self, enable: bool, /) -> None:
        if not _LOADS_EXTENSIONS:
            raise sqlite3.NotSupportedError("this Python was built without --enable-loadable-sqlite-extensions")
        sqlite3.Connection.enable_load_extension(self._open(), enable)

    def load_extension(self, path: str, /, **options: Any) -> None:
        self.enable_load_extension(True)
        sqlite3.Connection.load_extension(self._open(), path, **options)
        self._open().has_extension = True

    def _defining(self, name: str) -> Connection:
        if name.lower() in REPLACED | _COMPARING or name.lower().startswith(OWN_PREFIX):
            raise refused(f"replacing {name}()", "fencepost depends on it; choose another name")
        return self._open()

    def _open(self) -> Connection:
        if self._db is None:
            raise refused("keeping the connection", "use it only in on_connect")
        return self._db

    def __getattr__(self, name: str) -> NoReturn:
        if not hasattr(sqlite3.Connection, name):
            raise AttributeError(name)
        raise refused(f"db.{name} in on_connect", "it may only add functions, aggregates, collations and extensions")

    def __setattr__(self, name: str, value: object) -> None:
        self.__getattr__(name)


def _reporting(db: Connection, name: str, function: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap a function so that its error is kept. ``sqlite3`` would only say that some function has raised."""

    def call(*arguments: object) -> Any:
        db.has_called_out = True
        try:
            return function(*arguments)
        except MemoryError:  # This is the node's own trouble, so it must not reject the proposal.
            raise
        except Exception as error:
            db.refusal = db.refusal or _failure(f"{name}()", error)
            raise

    return call


def _aggregate(db: Connection, name: str, make: Callable[[], Any]) -> Any:
    class Aggregate:
        def __init__(self) -> None:
            self._inner = _reporting(db, name, make)()

        def __getattr__(self, method: str) -> Callable[..., Any]:
            return _reporting(db, name, getattr(self._inner, method))

    return Aggregate


def _failure(what: str, error: Exception) -> Exception:
    if isinstance(error, ProposalRejected | MemoryError):
        return error
    failure = sqlite3.DataError(f"{what} raised {type(error).__name__}: {error}")
    # If a lack of file descriptors is the cause, the proposal is applied again instead of being rejected.
    failure.__cause__ = shortage_behind(error)
    return failure
