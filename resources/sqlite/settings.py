"""Registers the kind ``sqlite``."""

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
from ..common.shared_settings import allow_keyed_setting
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
    foreign_keys: bool | None = setting(
        "foreign_keys",
        BOOL,
        "whether foreign keys are enforced; if unset they are, but an effect that would cascade waits until it is set",
        default=None,
    )
    allow_keyed: bool = allow_keyed_setting()
    statement_timeout_ns: int = setting(
        "statement_timeout", DURATION, "time limit for one statement", default=60 * SECOND
    )
    batch_limit: int = setting("batch_limit", count(1, 10_000), "maximum commands per batch", default=512)

    @property
    def assumes_foreign_keys(self) -> bool:
        """Whether neither the setting nor a pragma in the schema says if foreign keys are enforced."""
        return self.foreign_keys is None and "foreign_keys" not in self.schema.lower()

    def statement(self, effect: str) -> Statement:
        return Statement(self.name, effect, self.effects[effect].sql, may_cascade=not self.assumes_foreign_keys)

    def make(self, cluster_id: str, environment: Mapping[str, str]) -> Resource:
        return SqliteResource(self, cluster_id)

    def check(self, environment: Mapping[str, str]) -> Iterator[Finding]:
        """Try each statement on an empty database with the declared schema."""
        with closing(sqlite3.connect(":memory:")) as database:
            database.execute(f"PRAGMA foreign_keys={self.foreign_keys or self.assumes_foreign_keys}")
            try:
                for _ in range(2):  # The schema runs at every open, so it must work twice.
                    database.executescript(self.schema)
            except sqlite3.Error as error:
                yield Finding("schema", f"{error} (it is run at every start: use IF NOT EXISTS)")
                return
            for name in self.effects:
                key = f"effects.{name}.sql"
                try:
                    self.statement(name).check(database)
                except ConfigurationError as error:
                    yield Finding(key, error.message)
                except TableMissing as error:
                    if not self.schema and "no such table" in str(error):
                        yield Finding(key, f"not checked, because no schema is declared ({error})", warning=True)
                    else:
                        yield Finding(key, str(error))
