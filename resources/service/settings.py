"""Registers the kind ``service``."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from ...base.settings import DURATION, count, setting
from ...base.units import SECOND
from ...outbox.resource import Guarantee, Resource
from ..common.errors import misconfigured
from ..common.handlers import HandlerSettings
from ..common.secret_files import parse_secrets
from ..common.shared_settings import VARIABLE, http_url
from ..common.tls import TlsSettings
from .adapter import ServiceEffect, ServiceResource
from .protocol import BATCH_LIMIT_MAX


@dataclass(frozen=True, kw_only=True)
class Settings(HandlerSettings, TlsSettings):
    kind = ServiceResource.kind
    effect_type = ServiceEffect
    library = "aiohappyeyeballs"

    url: str = setting("url", http_url(with_path=True), "where the workers, or their load balancer, listen")
    secret_env: str = setting(
        "secret_env", VARIABLE, "the environment variable that holds the secret which signs each call", default=""
    )
    connect_timeout_ns: int = setting("connect_timeout", DURATION, "how long connecting may take", default=3 * SECOND)
    batch_limit: int = setting(
        "batch_limit", count(1, BATCH_LIMIT_MAX), "the most commands in one call; only 1 if naked", default=1
    )

    def validate(self, table: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
        yield from super().validate(table)
        if self.batch_limit > 1 and self.guarantee is Guarantee.NAKED:
            yield "batch_limit", "not for naked resources: one lost answer would put the whole batch in doubt"

    def make(self, cluster_id: str, environment: Mapping[str, str]) -> Resource:
        return ServiceResource(self, cluster_id, environment)

    def secrets(self, environment: Mapping[str, str]) -> Sequence[str]:
        try:
            return parse_secrets(self.secret(environment, self.secret_env)) if self.secret_env else ()
        except ValueError as error:
            raise misconfigured(self.name, str(error), f"correct {self.secret_env}") from None
