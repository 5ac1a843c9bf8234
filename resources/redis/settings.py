"""Registers the kind ``redis``."""

from collections.abc import Mapping
from dataclasses import dataclass

from ...base.settings import BOOL, DURATION, PAUSE, count, setting
from ...base.units import SECOND
from ...outbox.resource import Guarantee, Resource
from ..common.shared_settings import ServerSettings, allow_keyed_setting
from ..common.tls import ClientTls, TlsSettings
from .adapter import RedisResource
from .effect import RedisEffect, Template


@dataclass(frozen=True, kw_only=True)
class Settings(ServerSettings, TlsSettings):
    kind = RedisResource.kind
    effect_type = RedisEffect
    guarantee = Guarantee.KEYED  # The adapter reports fenced once it has seen that the server syncs every write.
    compared = ("forget_after_ns", "assume_durable")
    library = "redis"
    schemes = ("redis", "rediss", "valkey", "valkeys", "unix")
    example_url = "redis://host:6379/0"

    batch_limit: int = setting("batch_limit", count(1, 10_000), "maximum commands per batch", default=128)
    forget_after_ns: int = setting(
        "forget_after",
        PAUSE,
        "how long an operation is recognised; 0s for no limit. Anything else makes the resource keyed",
        default=0,
    )
    assume_durable: bool = setting(
        "assume_durable", BOOL, "assume that the server syncs every write when CONFIG GET is denied", default=False
    )
    assume_no_failover: bool = setting(
        "assume_no_failover", BOOL, "assume that no replica of the server is ever promoted", default=False
    )
    allow_keyed: bool = allow_keyed_setting()
    answer_timeout_ns: int = setting("answer_timeout", DURATION, "how long one answer may take", default=5 * SECOND)

    def make(self, cluster_id: str, environment: Mapping[str, str]) -> Resource:
        return RedisResource(self, cluster_id, environment)

    def compile(self, name: str, effect: RedisEffect) -> object:
        return Template(self.name, name, effect.commands)

    def tls(self, environment: Mapping[str, str]) -> ClientTls:
        return self.client_tls(self.name, encrypted=self.address(environment).startswith(("rediss:", "valkeys:")))
