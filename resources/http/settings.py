"""Registers the kind ``http``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from ...raft.core.options import SECOND
from ...raft.ports import Guarantee, Resource
from ..common.registration import Finding, ResourceSettings
from ..common.settings import BOOL, DURATION, NAME, choice, count, setting, size
from ..common.shared_settings import VARIABLE, http_url
from .adapter import HttpResource
from .answer import CONFLICTS
from .effect import HttpEffect, RequestTemplate


@dataclass(frozen=True, kw_only=True)
class Settings(ResourceSettings):
    kind = HttpResource.kind
    effect_type = HttpEffect
    guarantee = Guarantee.KEYED
    compared = ("horizon_ns",)
    effect_not_compared = ("content_type",)
    library = "httpx"

    url: str = setting("url", http_url(with_path=True), "https://host/path that every path is added to")
    authorization_env: str = setting(
        "authorization_env",
        VARIABLE,
        'the environment variable that holds the whole Authorization header, "Bearer …"',
        default="",
    )
    authorization_header: str = setting("authorization_header", NAME, "the header's name", default="Authorization")
    key_header: str = setting(
        "key_header", NAME, "the name of the header that holds the operation id", default="Idempotency-Key"
    )
    key_quotes: bool = setting("key_quotes", BOOL, "quote the key, as the IETF draft specifies", default=True)
    horizon_ns: int = setting(
        "horizon",
        DURATION,
        "how long after its first attempt a command may be resent; less than the API keeps its keys",
        default=23 * 3600 * SECOND,
    )
    stored_errors: int = setting(
        "stored_errors",
        count(0, 1000),
        "identical 500 answers in a row that put a command in doubt; with 0, only one marked Idempotent-Replayed does",
        default=0,
    )
    conflict: str = setting(
        "conflict",
        choice(*CONFLICTS),
        "what 409 means: the key is being processed, not applied this time, refused permanently, or applied earlier",
        default="in-progress",
    )
    proxied: bool = setting("proxied", BOOL, "whether url points to a `fencepost proxy`", default=False)
    concurrency: int = setting("concurrency", count(1, 1000), "requests at once", default=16)
    connect_timeout_ns: int = setting("connect_timeout", DURATION, "how long connecting may take", default=3 * SECOND)
    answer_timeout_ns: int = setting("answer_timeout", DURATION, "how long one answer may take", default=30 * SECOND)
    answer_bytes_max: int = setting(
        "answer_max", size(1 << 10, 64 << 10), "how much of an answer is read; more is cut off", default=32 << 10
    )

    def make(self, cluster_id: str, environment: Mapping[str, str]) -> Resource:
        return HttpResource(
            self.name,
            self.url,
            self.effects,
            cluster_id=cluster_id,
            authorization=self.authorization_env and self.secret(environment, self.authorization_env),
            authorization_header=self.authorization_header,
            key_header=self.key_header,
            key_quotes=self.key_quotes,
            horizon_ns=self.horizon_ns,
            stored_errors=self.stored_errors,
            conflict=self.conflict,
            proxied=self.proxied,
            concurrency=self.concurrency,
            answer_bytes_max=self.answer_bytes_max,
            connect_ns=self.connect_timeout_ns,
            answer_ns=self.answer_timeout_ns,
        )

    def compile(self, name: str, effect: HttpEffect) -> object:
        return RequestTemplate(self.name, name, effect)

    def check(self, environment: Mapping[str, str]) -> Iterator[Finding]:
        host = urlsplit(self.url).hostname or ""
        local = host in ("localhost", "::1") or host.startswith("127.")
        if self.authorization_env and self.url.startswith("http:") and not local:
            yield Finding("url", "the authorization is sent without TLS", warning=True)
        yield from super().check(environment)

    def definition(self) -> dict[str, Any]:
        proxied = {"proxied": True} if self.proxied else {}
        return {**super().definition(), "key": [self.key_header, self.key_quotes], **proxied}
