"""Registers the kind ``sqlite``."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from ...base.errors import ConfigurationError
from ...base.settings import BOOL, DURATION, PATH, SQL, count, setting
from ...base.units import SECOND
from ...outbox.resource import Guarantee, Resource
from ..common.registration import Finding, ResourceSettings
from .adapter import SqliteResource
from .effect import SqliteEffect, Statement, TableMissing


@dataclass(frozen=True, kw_only=True)
class Settings(ResourceSettings):
    kind = SqliteResource.kind
    effect_type = SqliteEffect
    guarantee = Guarantee.FENCED
    compared = ("schema",)

    path: Path = setting("path", PATH, "the database file; every node must be able to open it")
    schema: str = setting("schema", SQL, "SQL run when the file is opened; must be harmless to repeat", default="")
    foreign_keys: bool = setting(
        "foreign_keys", BOOL, "enforce foreign keys, which SQLite does not by default", default=False
    )
    statement_timeout_ns: int = setting(
        "statement_timeout", DURATION, "time limit for one statement", default=60 * SECOND
    )
    batch_limit: int = setting("batch_limit", count(1, 10_000), "maximum commands per batch", default=512)

    def make(self, cluster_id: str, environment: Mapping[str, str]) -> Resource:
        return SqliteResource(self, cluster_id)

    def check(self, environment: Mapping[str, str]) -> Iterator[Finding]:
        """Try each statement on an empty database with the declared schema."""
        with closing(sqlite3.connect(":memory:")) as database:
            database.execute(f"PRAGMA foreign_keys={self.foreign_keys}")
            try:
                for _ in range(2):  # The schema runs at every open, so it must work twice.
                    database.executescript(self.schema)
            except sqlite3.Error as error:
                yield Finding("schema", f"{error} (it is run at every start: use IF NOT EXISTS)")
                return
            for name, effect in self.effects.items():
                key = f"effects.{name}.sql"
                try:
                    Statement(self.name, name, effect.sql).check(database)
                except ConfigurationError as error:
                    yield Finding(key, error.message)
                except TableMissing as error:
                    if not self.schema and "no such table" in str(error):
                        yield Finding(key, f"not checked, because no schema is declared ({error})", warning=True)
                    else:
                        yield Finding(key, str(error))
