"""Registers the kind ``nats``."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from ...base.settings import BOOL, DURATION, NAME, TEXT, count, setting
from ...base.units import SECOND
from ...outbox.resource import Guarantee, Resource
from ..common.shared_settings import ServerSettings
from ..common.tls import TlsSettings
from .adapter import NatsResource
from .message import MessageTemplate


@dataclass(frozen=True)
class EffectSettings:
    subject: str = setting("subject", TEXT, "the subject to publish to; {names} are fields of the payload")
    body: str = setting(
        "body", TEXT, "a template whose values are escaped for content_type; the payload if empty", default=""
    )
    content_type: str = setting("content_type", TEXT, "the body's media type", default="application/json")


@dataclass(frozen=True, kw_only=True)
class Settings(ServerSettings, TlsSettings):
    kind = NatsResource.kind
    effect_type = EffectSettings
    guarantee = Guarantee.KEYED
    compared = ("stream",)
    library = "nats"
    schemes = ("nats", "tls")
    example_url = "nats://host:4222"

    stream: str = setting("stream", NAME, "an existing JetStream stream")
    assume_durable: bool = setting(
        "assume_durable", BOOL, "assume that the servers have `sync_interval: always`", default=False
    )
    concurrency: int = setting("concurrency", count(1, 1000), "requests at once", default=16)
    answer_timeout_ns: int = setting("answer_timeout", DURATION, "how long one answer may take", default=5 * SECOND)

    def make(self, cluster_id: str, environment: Mapping[str, str]) -> Resource:
        return NatsResource(self, cluster_id, environment)

    def validate(self, table: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
        if "@" in self.url:  # in NATS, a user name without a password is a secret token
            yield "url", "holds credentials; put the whole address into an environment variable and set url_env"
        else:
            yield from super().validate(table)
        if "." in self.stream:
            yield "stream", "a stream's name cannot contain a dot"

    def compile(self, name: str, effect: EffectSettings) -> MessageTemplate:
        return MessageTemplate(self.name, name, effect.subject, effect.body, effect.content_type)
