"""The ``[sources.NAME]`` tables of a configuration. A database's code is imported on first use."""

import os
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, fields
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any, ClassVar
from urllib.parse import unquote

from ..base.errors import ConfigurationError, FencepostError
from ..base.settings import BOOL, DURATION, PATH, PAUSE, TEXT, Document, choice, setting
from ..base.units import SECOND
from ..resources.common.errors import library
from ..resources.common.shared_settings import VARIABLE, ServerSettings
from ..resources.common.tls import TlsFiles
from .table import Location, Table
lazy from ..resources.postgres.settings import Settings
lazy from .postgres import PostgresTable
lazy from .sqlite import SqliteTable

_SQLITE_URL = re.compile(r"(?:prometheus_)?(?:sqlite[+\w]*|spatialite)://(?:[\w.]*/(?P<path>[^?]*)|$|:memory:)")


@dataclass(frozen=True, kw_only=True)
class SourceSettings(ABC):
    kind: ClassVar[str]

    name: str
    poll_ns: int = setting("poll", DURATION, "the longest pause between reads of the table", default=SECOND // 10)
    wait_for_cancellations: bool = setting(
        "wait_for_cancellations", BOOL, "hold scheduled commands for as long as the table cannot be read", default=True
    )
    keep_ns: int = setting(
        "keep_rows",
        PAUSE,
        "how long finished commands stay in the database, for a restore to read; 0s keeps no command there",
        default=7 * 86_400 * SECOND,
    )

    @abstractmethod
    def connector(self, environment: Mapping[str, str]) -> Callable[[], Table]:
        """Return a function that makes a new :class:`Table`. Does no I/O. Raises :class:`ConfigurationError`."""

    def resolved(self, environment: Mapping[str, str]) -> SourceSettings:
        """The settings for the kind of database that is meant here. Raises :class:`ConfigurationError`."""
        return self

    def validate(self, table: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
        yield from ()

    def warnings(self, environment: Mapping[str, str]) -> Iterator[str]:
        """Warnings for ``check-config`` about things that are missing on this machine but may exist on the node's."""
        try:
            self.connector(environment)
        except ConfigurationError as error:
            yield error.message

    def schema(self) -> str:
        return str(import_module(f".{self.kind}", __package__).SCHEMA)

    def migration(self, to: str) -> str:
        """The SQL for what version 0.3, 0.5, 0.6 or 0.7 has changed in the tables."""
        module = import_module(f".{self.kind}", __package__)
        names = {"0.3": "MIGRATION", "0.5": "STAMP_MIGRATION", "0.6": "ENDINGS_MIGRATION", "0.7": "RIGHTS_MIGRATION"}
        return str(getattr(module, names[to]))


@dataclass(frozen=True, kw_only=True)
class PostgresSource(TlsFiles, SourceSettings):
    kind = "postgres"

    url: str = setting("url", TEXT, "the server's URL, without a password", default="")
    url_env: str = setting("url_env", VARIABLE, "the environment variable that holds a URL with a password", default="")
    notify: bool = setting("notify", BOOL, "have writers wake an idle relay with NOTIFY", default=True)

    def _server(self) -> ServerSettings:
        return Settings(
            name=self.name, url=self.url, url_env=self.url_env, ca_file=self.ca_file, cert_file=self.cert_file
        )

    def validate(self, table: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
        return self._server().validate(table)

    def connector(self, environment: Mapping[str, str]) -> Callable[[], Table]:
        with as_source(self.name):
            url = self._server().address(environment)
            library(self.name, self.kind, "asyncpg")
        return partial(PostgresTable, self.name, url, poll_s=self.poll_ns / SECOND, notify=self.notify, tls=self)


@dataclass(frozen=True, kw_only=True)
class SqliteSource(SourceSettings):
    kind = "sqlite"

    path: Path = setting("path", PATH, "the database file; every node must be able to open it")

    def connector(self, environment: Mapping[str, str]) -> Callable[[], Table]:
        return partial(SqliteTable, self.name, self.path, poll_s=self.poll_ns / SECOND)

    def warnings(self, environment: Mapping[str, str]) -> Iterator[str]:
        if not self.path.parent.is_dir():
            yield f"sources.{self.name}.path: the folder {self.path.parent} does not exist yet"


@dataclass(frozen=True, kw_only=True)
class UrlSource(PostgresSource):
    """PostgreSQL or SQLite, as the URL says where the node runs. It is written as for SQLAlchemy or Django."""

    kind = "url"

    def resolved(self, environment: Mapping[str, str]) -> SourceSettings:
        with as_source(self.name):
            url = self._server().secret(environment, self.url_env) if self.url_env else self.url
        if not (found := _SQLITE_URL.match(url)):
            return self._as(PostgresSource)
        # The path follows the third slash. Like the application, the node takes it from its current directory.
        path = unquote((found["path"] or "").removeprefix("file:"))
        if path in ("", ":memory:") or "mode=memory" in url:
            raise ConfigurationError(f"source {self.name!r}: its url names no file, as sqlite:///shop.db does")
        return self._as(SqliteSource, path=Path(path).absolute())

    def _as(self, kind: type[SourceSettings], **more: Any) -> SourceSettings:
        return kind(**{each.name: getattr(self, each.name) for each in fields(kind) if each.name not in more}, **more)

    def validate(self, table: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
        if self.url_env or not _SQLITE_URL.match(self.url):
            yield from super().validate(table)

    def connector(self, environment: Mapping[str, str]) -> Callable[[], Table]:
        return self.resolved(environment).connector(environment)


KINDS: dict[str, type[SourceSettings]] = {"postgres": PostgresSource, "sqlite": SqliteSource, "url": UrlSource}


def read_sources(document: Document) -> dict[str, SourceSettings]:
    """Read the ``[sources.NAME]`` tables, and record any problems in ``document``."""
    tables, sources = document.table(document.root, ["sources"]), {}
    for name in tables:
        path = ["sources", name]
        table = document.named_table(tables, path)
        try:
            kind = KINDS[choice(*KINDS).parse(table.get("kind"), document.folder)]
        except ValueError as error:
            document.problem([*path, "kind"], str(error) if "kind" in table else f"missing: one of {', '.join(KINDS)}")
            continue
        if (source := document.section(kind, table, path, also=("kind",), name=name)) is not None:
            sources[name] = source
            for key, text in source.validate(table):
                document.problem([*path, key], text)
    return sources


async def create_table(source: SourceSettings, schema: str = "") -> Location:
    table = source.connector(os.environ)()
    try:
        with as_source(source.name):
            return await table.create(schema)
    finally:
        await table.close()


@contextmanager
def as_source(name: str) -> Iterator[None]:
    """Reword errors from the code shared with resources, so that they say "source"."""
    try:
        yield
    except FencepostError as error:
        error.message = error.message.replace(f"resource {name!r}", f"source {name!r}", 1)
        error.next_step = error.next_step.replace("[resources.", "[sources.")
        error.args = (error.message,)
        raise
