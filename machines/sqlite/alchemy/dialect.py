"""SQLAlchemy's dialect for SQLite, without what a ``SqliteMachine`` refuses, and with an order for what has none."""

import re
from typing import Any

from sqlalchemy import MetaData, Table, create_mock_engine, event
from sqlalchemy.dialects import registry
from sqlalchemy.dialects.sqlite.pysqlite import SQLiteDialect_pysqlite
from sqlalchemy.util import OrderedSet

from ..statements import OWN_PREFIX, OWN_TRANSACTIONS, refused
from ..transactions import Kind
from .defaults import ExecutionContext

URL = "sqlite+fencepost://"
_REFLECTION = re.compile(r'PRAGMA "?(main|temp)"?\.(table_x?info|index_list|index_x?info|foreign_key_list)\("(.*)"\)')


class Dialect(SQLiteDialect_pysqlite):
    supports_statement_cache = True
    execution_ctx_cls = ExecutionContext

    def on_connect(self) -> Any:
        """Add no functions, because every connection already has those that SQLAlchemy would add."""

    def get_isolation_level(self, dbapi_connection: Any) -> Any:
        return "SERIALIZABLE"

    def set_isolation_level(self, dbapi_connection: Any, level: str) -> None:
        if level != "SERIALIZABLE":
            raise refused(f"the isolation level {level}", OWN_TRANSACTIONS)

    # These three and ``do_execute`` send no SQL that the rules before version 4 refuse.

    def do_savepoint(self, connection: Any, name: str) -> None:
        connection.connection.transactions.open(Kind.NAMED, name)

    def do_release_savepoint(self, connection: Any, name: str) -> None:
        transactions = connection.connection.transactions
        transactions.close(transactions.named(name))

    def do_rollback_to_savepoint(self, connection: Any, name: str) -> None:
        connection.connection.undo(connection.connection.transactions.named(name))
        self.do_release_savepoint(connection, name)  # Each open savepoint slows down every later write.

    def do_execute(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        if match := _REFLECTION.fullmatch(statement):
            statement = f"SELECT * FROM pragma_{match[2]}(?, ?)"
            parameters = match[3].replace('""', '"'), match[1]
        cursor.execute(statement, parameters)

    def do_executemany(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        # A flush takes these rows from a set, so sort them. Otherwise each node would give them other rowids, or fire
        # their triggers in another order.
        writes = context.isinsert or context.isupdate or context.isdelete
        if writes and context.compiled.statement.table in context.root_connection.connection.associations:
            parameters = sorted(parameters, key=_order)
        cursor.executemany(statement, parameters)

    def get_schema_names(self, connection: Any, **options: Any) -> list[str]:
        return ["main"]

    def get_temp_table_names(self, *arguments: Any, **options: Any) -> list[str]:
        return []

    get_temp_view_names = get_temp_table_names

    def get_table_names(self, *arguments: Any, **options: Any) -> list[str]:
        base: Any = super()  # Only some releases of SQLAlchemy annotate this method.
        return [name for name in base.get_table_names(*arguments, **options) if not name.startswith(OWN_PREFIX)]


def _order(row: tuple[Any, ...]) -> list[tuple[str, Any]]:
    return [(type(value).__name__, bytes(value) if isinstance(value, memoryview) else value) for value in row]


def _order_indexes(table: Table, connection: Any, **options: Any) -> None:
    """Sort the table's set of indexes, because their order of creation decides between equally cheap query plans."""
    if isinstance(connection.dialect, Dialect):
        table.indexes = OrderedSet(sorted(table.indexes, key=lambda index: str(index.name)))


def creating(metadata: MetaData) -> str:
    statements = []

    def collect(statement: Any, *parameters: object) -> None:
        statements.append(f"{str(statement.compile(dialect=engine.dialect)).strip()};\n")

    engine = create_mock_engine(URL, collect)
    metadata.create_all(engine, checkfirst=False)
    return "".join(statements)


registry.register("sqlite.fencepost", __name__, "Dialect")
event.listen(Table, "before_create", _order_indexes)
