"""Runs Alembic's revisions on a migration's connection, without ``env.py``, which would open its own file."""

import os
import re
import threading
from functools import partial
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

import sqlalchemy
from alembic.config import Config
from alembic.runtime.environment import EnvironmentContext
from alembic.runtime.migration import MigrationContext, MigrationStep, RevisionStep
from alembic.script import ScriptDirectory
from alembic.util import CommandError, to_tuple
from sqlalchemy.dialects import registry
from sqlalchemy.pool import NullPool

from ....base.errors import ConfigurationError
from ...protocols import ApplyContext
from ..connection import Connection
from ..statements import fingerprint, refused
from ..transactions import Kind
from ..writer import Writer
from .dialect import Dialect
from .driver import Driver

_URL = "sqlite+fencepost_revision://"
_LOCKS: dict[str, threading.Lock] = {}
"""Nodes in one process take turns with the global ``alembic.op``. The lock is made late, so gevent can patch it."""
_LOADED = WeakValueDictionary[object, ScriptDirectory]()
_BEGINS = re.compile(r"\s*(INSERT|UPDATE|DELETE|REPLACE)\b", re.IGNORECASE)


class Removed:
    def __init__(self, revision: str) -> None:
        self._fingerprint = _fingerprint_of(revision)

    def __call__(self, db: Any, context: ApplyContext) -> None:
        """Do nothing. The revision has been removed, and this migration only keeps the later ones at their numbers."""


class Upgrade:
    def __init__(self, scripts: str | os.PathLike[str] | Config, revision: str, options: dict[str, Any]) -> None:
        self._revision, self._options = revision, options
        self._config = scripts if isinstance(scripts, Config) else _config_of(scripts)
        try:
            self._scripts = _shared(ScriptDirectory.from_config(self._config))
            found = {each.revision: each for each in self._scripts.walk_revisions()}.get(revision)
        except CommandError as error:
            remedy = "pass the folder that has env.py"
            raise ConfigurationError(f"the revisions cannot be loaded: {error}", next_step=remedy) from error
        if found is None:
            remedy = "pass its whole id; if the revision has run and was deleted, add removed=True"
            raise ConfigurationError(f"{self._scripts.dir} has no revision with the id {revision!r}", next_step=remedy)
        self._parents = (*to_tuple(found.down_revision, ()), *to_tuple(found.dependencies, ()))
        self._fingerprint = _fingerprint_of(revision)

    def __call__(self, db: Any, context: ApplyContext) -> None:
        if not (isinstance(db, Writer) and db.is_recording):
            why = "Alembic takes constraints from sets, so each node could create another table"
            raise refused('an Alembic revision without apply_on="leader"', why)
        engine = sqlalchemy.create_engine(_URL, creator=partial(_Driver, db), poolclass=NullPool)
        engine.url = engine.url.set(drivername="sqlite")  # A revision may test the driver's name to choose its SQL.
        environment = EnvironmentContext(self._config, self._scripts, fn=self._steps, destination_rev=self._revision)
        with _LOCKS.setdefault("op", threading.Lock()), environment, engine.connect() as connection:
            has_tables = bool(sqlalchemy.inspect(engine).get_table_names())
            environment.configure(connection, **self._options)
            migration = environment.get_context()
            # A database that was made from the models has tables, but no recorded revision. It counts as being at the
            # revision before this one.
            if has_tables and self._parents and not migration.get_current_heads():
                migration.stamp(self._scripts, self._parents)  # type: ignore[arg-type]  # It takes several too.
            with environment.begin_transaction():
                environment.run_migrations()
            connection.commit()

    def _steps(self, heads: tuple[str, ...], migration: MigrationContext) -> list[RevisionStep]:
        missing = list(self._scripts.iterate_revisions(self._revision, heads, implicit_base=True))
        return [MigrationStep.upgrade_from_script(self._scripts.revision_map, each) for each in reversed(missing)]


def _shared(scripts: ScriptDirectory) -> ScriptDirectory:
    """Reuse an earlier object for the same files. Otherwise each migration would import every revision again."""
    folders = (os.path.abspath(scripts.dir), *map(os.fspath, scripts.version_locations or ()))
    files = frozenset((str(each), each.stat().st_mtime_ns) for at in folders for each in Path(at).rglob("[!.]*.py"))
    return _LOADED.setdefault((folders, files), scripts)


def _fingerprint_of(revision: str) -> bytes:
    return fingerprint(f"ALEMBIC '{revision}'")


def _config_of(folder: str | os.PathLike[str]) -> Config:
    config = Config()
    config.set_main_option("script_location", os.fspath(folder).replace("%", "%%"))
    return config


class _Driver(Driver):
    """A revision may open several connections, for example to inspect the engine. All of them use the one writer.

    As in ``sqlite3``, a transaction begins only before a change of rows. So closing a connection that has only read
    does not undo what another one has done meanwhile.
    """

    def __init__(self, db: Connection) -> None:
        super().__init__(db)
        db.transactions.close(self.level)
        self.autocommits = False

    @property
    def _has_begun(self) -> bool:
        return self.level in self.db.transactions.levels

    def begin(self) -> None:
        if not self._has_begun:
            self.level = self.db.transactions.open(Kind.LIBRARY)

    def commit(self) -> None:
        if self._has_begun:
            self.db.transactions.close(self.level)

    def rollback(self) -> None:
        if self._has_begun:
            self.undo(self.level)
            self.commit()


class RevisionDialect(Dialect):
    supports_statement_cache = True

    def set_isolation_level(self, dbapi_connection: Any, level: str) -> None:
        dbapi_connection.autocommits = level == "AUTOCOMMIT"

    def do_savepoint(self, connection: Any, name: str) -> None:
        connection.connection.begin()
        super().do_savepoint(connection, name)

    def do_execute(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        _begin_for(statement, context)
        super().do_execute(cursor, statement, parameters, context)

    def do_executemany(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        _begin_for(statement, context)
        super().do_executemany(cursor, statement, parameters, context)


def _begin_for(statement: str, context: Any) -> None:
    if _BEGINS.match(statement) and not (driver := context.root_connection.connection).autocommits:
        driver.begin()


registry.register("sqlite.fencepost_revision", __name__, "RevisionDialect")
