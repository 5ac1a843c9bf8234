"""Lets SQLAlchemy, Alembic and Django create a source's tables and the ledger, so that nodes need no right to do so.

The tables are not described as ``Table`` objects or models, which could not hold their triggers.

The statements for PostgreSQL have no percent sign. SQLAlchemy doubles it for some drivers, even if it only prints the
statement, and then no driver takes the second one out.
"""

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import cache, partial
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from ..base.errors import ConfigurationError
from ..base.foreign import is_instance
from ..base.private_parts import require_parts
from .database import schema as ledger

VERSION = 4
"""The version of the tables. Raise it whenever they change."""
TABLES = ("fencepost_outbox", "fencepost_source")
"""The tables without which a source cannot work."""
ROW_TABLES = ("fencepost_outbox", "fencepost_kept", "fencepost_endings")
DROP_TABLES = [f"DROP TABLE IF EXISTS {table}" for table in dict.fromkeys(TABLES + ROW_TABLES)]
DIALECTS = {"sqlite": "..sources.sqlite", "postgresql": "..sources.postgres_schema"}
_IF_PERMITTED = """DO $permitted$ BEGIN EXECUTE $statement${}$statement$;
EXCEPTION WHEN insufficient_privilege THEN
    RAISE WARNING USING MESSAGE = 'fencepost has no ledger for database handlers: ' || SQLERRM;
END $permitted$"""
"""Only warns if the role may not create the ledger's schema, so that it can still migrate the source's tables."""
_CREATION = re.compile(
    r"^[^#\n]*\b(?:add_tables\(\s*op\b(?:,\s*version=(\d+))?|CREATE TABLE [^(]*fencepost_outbox\b)", re.MULTILINE
)
_SCHEMAS = ("fencepost", "fencepost_scopes")
"""In PostgreSQL, these hold the tables of ledgers and guards. In SQLite, those have the prefix ``fencepost_``."""


def add_tables(target: object, *, version: int = 1) -> None:
    """Add a source's tables and the ledger to a SQLAlchemy ``MetaData``, for ``create_all`` and Alembic.

    Alembic's autogenerate then leaves every table of fencepost alone. Unless a migration already has at least this
    ``version`` of the tables, it writes ``add_tables(op, version=N)``, which creates whatever is missing. The newest
    version is 4. With version 1, ``alembic check`` accepts tables of any origin.
    ``drop_all`` drops the source's tables. Raises :class:`ConfigurationError`.
    """
    from sqlalchemy import DDL, event, inspect

    if version > VERSION:
        raise ConfigurationError(
            "this version of the tables needs a newer fencepost",
            next_step="install a newer checkout:  pip install /path/to/fencepost",
        )

    def create(executor: Any, dialect: str, connection: Any) -> None:
        for statement in statements(dialect, connection and partial(_columns, connection)):
            executor.execute(DDL(statement.replace("%", "%%")))  # type: ignore[no-untyped-call]  # It has no types.

    def after_create(_: object, connection: Any, *, checkfirst: object = True, **__: object) -> None:
        # As with the application's own tables, create_all alters none that exist.
        if not (checkfirst and all(map(inspect(connection).has_table, TABLES))):
            create(connection, connection.dialect.name, connection if checkfirst else None)

    def after_drop(metadata: Any, connection: Any, **_: object) -> None:
        # drop_all(tables=...) fires this event too, so drop the commands only if all of the models' tables are gone.
        has_table = inspect(connection).has_table
        if not any(has_table(each.name, connection.schema_for_object(each)) for each in metadata.tables.values()):
            for statement in DROP_TABLES:
                connection.exec_driver_sql(statement)

    given: Any = target
    if not is_instance(given, "sqlalchemy", "MetaData"):
        context = given.get_context()
        create(given, context.dialect.name, None if context.as_sql else given.get_bind())
        return
    earlier = given.info.get("fencepost", 0)
    given.info["fencepost"] = max(earlier, version, 1)
    if not earlier:
        event.listen(given, "after_create", after_create)
        event.listen(given, "after_drop", after_drop)
        if find_spec("alembic"):
            _extend_alembic()


def statements(dialect: str, columns: Callable[[str], Collection[str]] | None) -> list[str]:
    """The statements that create what is missing. ``dialect`` is SQLAlchemy's and Django's name for the database.

    ``columns`` gives those that a table has. It is None if the statements are only printed, for an unknown database.
    """
    if dialect not in DIALECTS:
        raise ConfigurationError(f"a source needs PostgreSQL or SQLite, not {dialect}")
    source = import_module(DIALECTS[dialect], __package__)
    if columns is None:  # Only PostgreSQL has ADD COLUMN IF NOT EXISTS, so only it gets that migration.
        script = source.BASE_SCHEMA + (source.STAMP_MIGRATION if dialect == "postgresql" else "")
    else:  # Leave existing tables out, because even IF NOT EXISTS would block their writers.
        rows, fence = map(columns, TABLES)
        script = "" if rows and fence else source.BASE_SCHEMA
        script += source.STAMP_MIGRATION if fence and "serial" not in fence else ""
    wrapper = _IF_PERMITTED if dialect == "postgresql" else "{}"
    endings = source.ENDINGS_MIGRATION.removesuffix(";\n")
    of_ledger = map(wrapper.format, ledger.statements(dialect, in_migration=True))
    # The ledger's statement does its own revoking, once it has its lock. Any earlier could deadlock with a node.
    return [*filter(None, (*script.split(";\n"), endings, source.REVOKE_TRIGGERS.removesuffix(";"))), *of_ledger]


def _columns(connection: Any, table: str) -> list[str]:
    from sqlalchemy import inspect

    if not inspect(connection).has_table(table):
        return []
    with connection.exec_driver_sql(f"SELECT * FROM {table} LIMIT 0") as result:  # Reflection warns of the type xid8.
        return list(result.keys())


def _migrated_version(context: Any) -> int:
    """The version of the tables that the project's migrations create, or 0.

    The database cannot tell that, because ``fencepost dev`` creates the tables too. The migrations cannot always tell
    it either, since they may run ``create_all`` or a file of SQL. In that case a new revision gets the call, which is
    harmless if the tables exist, but a mere comparison takes them for version 1.
    """
    if not all(_columns(context.connection, table) for table in TABLES):
        return 0
    if (scripts := context.migration_context.script) is None:
        return VERSION  # The caller only compares its models with a database.
    texts = [Path(each.path).read_text("latin-1") for each in scripts.walk_revisions()]
    versions = [int(number or 1) for text in texts for number in _CREATION.findall(text)]
    return max(versions, default=0 if _writes_revision(context.opts) else 1)


def _writes_revision(options: Mapping[str, Any]) -> bool:
    """Whether Alembic will write a revision. ``alembic check`` prepares one too, so its function is ruled out."""
    return "revision_context" in options and not getattr(options.get("fn"), "__qualname__", "").startswith("check.")


@cache
def _extend_alembic() -> None:
    from alembic import util
    from alembic.autogenerate import comparators, renderers
    from alembic.operations import MigrateOperation

    if not hasattr(util, "DispatchPriority"):
        raise ConfigurationError("add_tables needs Alembic 1.18 or newer", next_step="pip install --upgrade alembic")

    class Tables(MigrateOperation):
        """Creates what is missing. Its reverse drops only new tables, since others may hold commands from before."""

        def __init__(self, *, new: bool, create: bool) -> None:
            self.new, self.create = new, create

        def reverse(self) -> Tables:
            return Tables(new=self.new, create=not self.create)

        def to_diff_tuple(self) -> tuple[Any, ...]:
            return "add_tables" if self.create else "remove_tables", *TABLES

    @renderers.dispatch_for(Tables)
    def render(context: Any, tables: Tables) -> list[str]:
        if not tables.create:
            return [f"op.execute({statement!r})" for statement in DROP_TABLES if tables.new]
        context.imports.add("import fencepost")
        return [f"fencepost.add_tables(op, version={VERSION})"]

    @comparators.dispatch_for("autogenerate", priority=util.DispatchPriority.FIRST)
    def compare(context: Any, upgrade: Any) -> Any:
        def is_compared(name: str, kind: str, parents: dict[str, str]) -> bool:
            ours = kind == "table" and (name.startswith("fencepost_") or parents["schema_name"] in _SCHEMAS)
            declared = ours and ".".join(filter(None, (parents["schema_name"], name))) in context.table_key_to_table
            return (declared or not ours) and bool(users_filters(name, kind, parents))

        given = context.metadata if isinstance(context.metadata, Sequence) else [context.metadata]
        if wanted := max((each.info.get("fencepost", 0) for each in given if each is not None), default=0):
            parts = "AutogenContext.run_name_filters", "AutogenContext.table_key_to_table"
            require_parts("alembic.autogenerate.api", *parts, otherwise="the migration would drop fencepost's tables")
            users_filters, context.run_name_filters = context.run_name_filters, is_compared
            if _migrated_version(context) < wanted:
                upgrade.ops.append(Tables(new=not _columns(context.connection, TABLES[0]), create=True))
        return util.PriorityDispatchResult.CONTINUE
