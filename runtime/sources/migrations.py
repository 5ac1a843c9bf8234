"""Lets SQLAlchemy, Alembic and Django create a source's tables, with the statements of ``fencepost source init``.

The tables are not described as ``Table`` objects or models, which could not hold their triggers.
"""

from __future__ import annotations

from functools import cache
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from ...base.errors import ConfigurationError
from ...base.foreign import is_instance

TABLES = ("fencepost_outbox", "fencepost_source")
_MODULES = {"sqlite": ".sqlite", "postgresql": ".postgres_schema"}
_SCHEMAS = ("fencepost", "fencepost_scopes")
"""In PostgreSQL, these hold the tables of ledgers and guards. In SQLite, those have the prefix ``fencepost_``."""


def add_tables(target: object) -> None:
    """Add a source's tables to a SQLAlchemy ``MetaData``, for ``create_all``, ``drop_all`` and Alembic.

    Alembic's autogenerate then leaves every table of fencepost alone. If the source's tables are missing, it writes
    ``add_tables(op)`` into the migration, which creates them. Raises :class:`ConfigurationError`.
    """
    from sqlalchemy import DDL, event, inspect

    def create(executor: Any, dialect: str) -> None:
        for statement in statements(dialect):
            executor.execute(DDL(statement))  # type: ignore[no-untyped-call]  # SQLAlchemy does not annotate it.

    def after_create(_: object, connection: Any, *, checkfirst: object = True, **__: object) -> None:
        # Even a statement with IF NOT EXISTS would block the writers of an existing table.
        if not (checkfirst and all(map(inspect(connection).has_table, TABLES))):
            create(connection, connection.dialect.name)

    def after_drop(metadata: Any, connection: Any, **_: object) -> None:
        # drop_all(tables=...) has the same event, and must not take the commands with it.
        has_table = inspect(connection).has_table
        if not any(has_table(each.name, connection.schema_for_object(each)) for each in metadata.tables.values()):
            for table in TABLES:
                connection.exec_driver_sql(f"DROP TABLE IF EXISTS {table}")

    given: Any = target
    if not is_instance(given, "sqlalchemy", "MetaData"):
        create(given, given.get_context().dialect.name)
    elif not given.info.get("fencepost"):
        given.info["fencepost"] = True
        event.listen(given, "after_create", after_create)
        event.listen(given, "after_drop", after_drop)
        if find_spec("alembic"):
            _extend_alembic()


def statements(dialect: str) -> list[str]:
    """The statements that create the tables. ``dialect`` is SQLAlchemy's and Django's name for the database."""
    if dialect not in _MODULES:
        raise ConfigurationError(f"a source needs PostgreSQL or SQLite, not {dialect}")
    return [each for each in import_module(_MODULES[dialect], __package__).SCHEMA.split(";\n") if each]


@cache
def _extend_alembic() -> None:
    from alembic import util
    from alembic.autogenerate import comparators, renderers
    from alembic.operations import MigrateOperation
    from sqlalchemy import inspect

    if not hasattr(util, "DispatchPriority"):
        raise ConfigurationError("add_tables needs Alembic 1.18 or newer", next_step="pip install --upgrade alembic")

    class Tables(MigrateOperation):
        """Creates the tables that are missing. Its reverse drops them."""

        def __init__(self, missing: list[str], *, create: bool) -> None:
            self.missing, self.create = missing, create

        def reverse(self) -> Tables:
            return Tables(self.missing, create=not self.create)

        def to_diff_tuple(self) -> tuple[Any, ...]:
            return "add_tables" if self.create else "remove_tables", *self.missing

    @renderers.dispatch_for(Tables)
    def render(context: Any, tables: Tables) -> list[str]:
        if not tables.create:
            return [f"op.drop_table({table!r})" for table in tables.missing]
        context.imports.add("import fencepost")
        return ["fencepost.add_tables(op)"]

    @comparators.dispatch_for("autogenerate", priority=util.DispatchPriority.FIRST)
    def compare(context: Any, upgrade: Any) -> Any:
        def is_compared(name: str, kind: str, parents: dict[str, str]) -> bool:
            ours = kind == "table" and (name.startswith("fencepost_") or parents["schema_name"] in _SCHEMAS)
            declared = ours and ".".join(filter(None, (parents["schema_name"], name))) in context.table_key_to_table
            return (declared or not ours) and bool(users_filters(name, kind, parents))

        if any(each.info.get("fencepost") for each in util.to_list(context.metadata, [])):
            users_filters, context.run_name_filters = context.run_name_filters, is_compared
            if missing := [table for table in TABLES if not inspect(context.connection).has_table(table)]:
                upgrade.ops.append(Tables(missing, create=True))
        return util.PriorityDispatchResult.CONTINUE
