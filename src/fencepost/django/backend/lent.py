"""Django's connection for one proposal or query. Its transactions are savepoints on the machine's connection."""

from collections.abc import Mapping
from typing import Any

from django.db.backends.sqlite3 import base, introspection

from ...base.private_parts import require_parts
from ...machines.sqlite.alchemy.driver import Driver, _Cursor
from ...machines.sqlite.statements import OWN_PREFIX, refused
from ...machines.sqlite.writer import Writer
from .base import Features

require_parts(
    "django.db.backends.sqlite3.base",
    *(f"DatabaseWrapper.{name}" for name in ("_start_transaction_under_autocommit", "_set_autocommit", "_rollback")),
    "SQLiteCursorWrapper.convert_query",
    otherwise="proposals would fail, or keep writes that atomic() has rolled back",
)


class Cursor(_Cursor):
    def execute(self, sql: str, parameters: Any = None) -> Any:
        return super().execute(sql) if parameters is None else super().execute(_marked(sql, parameters), parameters)

    def executemany(self, sql: str, rows: Any) -> Any:
        return self._cursor.executemany(_marked(sql, next(iter(rows := list(rows)), ())), rows)


def _marked(sql: str, parameters: Any) -> Any:
    names = list(parameters) if isinstance(parameters, Mapping) else None
    return base.SQLiteCursorWrapper.convert_query(None, sql, param_names=names)


class Introspection(introspection.DatabaseIntrospection):  # type: ignore[misc]  # Django has no types.
    def get_table_list(self, cursor: Any) -> list[Any]:
        return [table for table in super().get_table_list(cursor) if not table.name.startswith(OWN_PREFIX)]


class Lent(base.DatabaseWrapper):  # type: ignore[misc]  # Django has no types.
    features_class, introspection_class = Features, Introspection

    def __init__(self, driver: Driver, settings: Mapping[str, Any], alias: str) -> None:
        super().__init__(settings, alias)
        self.connection, self.autocommit = driver, True
        self._start_transaction_under_autocommit = driver.commit

    def create_cursor(self, name: str | None = None) -> Cursor:
        return Cursor(self.connection)

    def _set_autocommit(self, autocommit: bool) -> None:
        if self.autocommit and not autocommit:
            self.connection.commit()

    def _rollback(self) -> None:
        if not self.autocommit:
            self.connection.rollback()

    def close(self) -> None:
        """The connection is only lent, and stays open."""

    ensure_connection = close

    def on_commit(self, func: Any, robust: bool = False) -> None:
        if isinstance(self.connection.db, Writer):
            raise refused("transaction.on_commit", "apply can run again, or never commit; enqueue an effect instead")
        super().on_commit(func, robust)

    def disable_constraint_checking(self) -> bool:
        """Return whether foreign keys are off. The machine turns them off during a migration, and at no other time."""
        return getattr(self.connection.db, "is_migrating", False)

    def check_constraints(self, table_names: list[str] | None = None) -> None:
        # After a migration, the machine checks foreign keys itself, and tolerates violations that existed before.
        if not self.disable_constraint_checking():
            super().check_constraints(table_names)


# Django refuses these calls on the thread of an event loop, which is where a simulation runs its machines.
for _name in ("cursor", "commit", "rollback", "savepoint", "savepoint_commit", "savepoint_rollback"):
    setattr(Lent, _name, getattr(Lent, _name).__wrapped__)
