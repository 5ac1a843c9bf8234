"""Registers the kind ``postgres``."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from ...base.settings import DURATION, SQL, choice, count, format_duration, setting
from ...outbox.resource import Guarantee, Resource
from ..common.errors import misconfigured
from ..common.registration import Finding
from ..common.server_url import is_malformed
from ..common.shared_settings import ServerSettings, allow_keyed_setting, less_than_a_batch
from ..common.tls import TlsSettings
from .adapter import PostgresResource
from .connection import PostgresBounds
from .effect import PostgresEffect, Statement
from .tables import Dedupe
from .tls import ssl_mode
from .url import SCHEMES, UnusableUrl, parse, standardised


@dataclass(frozen=True, kw_only=True)
class Settings(TlsSettings, ServerSettings):
    kind = PostgresResource.kind
    effect_type = PostgresEffect
    guarantee = Guarantee.FENCED
    compared = ("schema", "dedupe")
    library = "asyncpg"
    schemes = SCHEMES
    example_url = "postgresql://user@host:5432/database"

    schema: str = setting(
        "schema", SQL, "SQL run in one transaction at every connection; must be harmless to repeat", default=""
    )
    dedupe: str = setting(
        "dedupe",
        choice(*(design.value for design in Dedupe)),
        "keep a row per operation (table), or each lane's position and latest results (ordered-lane)",
        default=Dedupe.TABLE.value,
    )
    lane_results: int = setting(
        "lane_results", count(1, 100_000), "results that each lane keeps, with ordered-lane", default=256
    )
    batch_limit: int = setting("batch_limit", count(1, 10_000), "maximum commands per batch", default=256)
    allow_keyed: bool = allow_keyed_setting()
    statement_timeout_ns: int = setting(
        "statement_timeout", DURATION, "how long a statement may take", default=PostgresBounds().statement_ns
    )
    lock_timeout_ns: int = setting(
        "lock_timeout", DURATION, "how long one wait for a lock may take", default=PostgresBounds().lock_ns
    )
    idle_timeout_ns: int = setting(
        "idle_timeout",
        DURATION,
        "how long a transaction may idle, and so how long a frozen leader can block its successor",
        default=PostgresBounds().idle_ns,
    )

    def make(self, cluster_id: str, environment: Mapping[str, str]) -> Resource:
        return PostgresResource(self, cluster_id, environment)

    def check(self, environment: Mapping[str, str]) -> Iterator[Finding]:
        yield from super().check(environment)
        if is_malformed(url := environment.get(self.url_env, "")) and not is_malformed(standardised(url)):
            text = "its password is read up to the @, but other programs may need it percent-encoded (# as %23)"
            yield Finding("url_env", text, warning=True)

    def standard_url(self, url: str) -> str:
        return standardised(url)

    def address(self, environment: Mapping[str, str]) -> str:
        url = super().address(environment)
        if why := self._unusable(url):
            where = self.url_env or f"url under [resources.{self.name}]"
            raise misconfigured(self.name, f"its url {why}", f"correct {where}")
        return url

    def _unusable(self, url: str) -> str:
        try:
            parameters = parse(url)
            # Check sslmode only if the URL gives it. Otherwise it may come from the environment where the node runs.
            if "sslmode" in parameters:
                ssl_mode(parameters, self)
        except UnusableUrl as error:
            return str(error)
        return ""

    def validate(self, table: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
        yield from super().validate(table)
        if not is_malformed(url := standardised(self.url)) and (why := self._unusable(url)):
            yield "url", why
        if self.lock_timeout_ns <= self.idle_timeout_ns:
            idle, lock = format_duration(self.idle_timeout_ns), format_duration(self.lock_timeout_ns)
            why = "a new leader would give up waiting before the server ends a frozen one"
            yield "lock_timeout", f"{lock} is not longer than idle_timeout, {idle}: {why}"
        if self.dedupe == Dedupe.ORDERED_LANE.value and self.lane_results < self.batch_limit:
            yield "lane_results", less_than_a_batch(self.lane_results, self.batch_limit)
        if self.dedupe == Dedupe.TABLE.value and "lane_results" in table:
            yield "lane_results", 'only with dedupe = "ordered-lane"; a table keeps every result'

    def compile(self, name: str, effect: PostgresEffect) -> object:
        return Statement(self.name, name, effect.sql)
