"""Registers the kind ``http``."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit

from ...base.settings import BOOL, DURATION, NAME, choice, count, setting, size
from ...base.units import SECOND
from ...outbox.resource import Guarantee, Resource
from ..common.errors import misconfigured
from ..common.http.request import basic_credentials
from ..common.registration import Finding
from ..common.secret_files import parse_secrets
from ..common.shared_settings import VARIABLE, check_opt_in, http_url, parse_http_url, secret_key
from ..common.tls import TlsSettings
from .adapter import HttpResource
from .answer import CONFLICTS
from .effect import HttpEffect, RequestTemplate
from .headers import HEADER_VARIABLES, HEADERS, Headers
from .proxied import SECRET_HEADER

_NO_GUARANTEE = (
    'missing: write guarantee = "keyed" if the API\'s documentation says that it applies each idempotency key only '
    'once; a request whose response is lost is then resent. Otherwise write guarantee = "naked" and '
    "allow_duplicates = true; such a request then waits for you, in doubt"
)


@dataclass(frozen=True, kw_only=True)
class Settings(TlsSettings):
    kind = HttpResource.kind
    effect_type = HttpEffect
    compared = ("horizon_ns",)
    effect_not_compared = ("content_type",)
    library = "aiohappyeyeballs"

    url: str = setting("url", http_url(with_path=True), "https://host/path that every path is added to", default="")
    url_env: str = setting(
        "url_env", VARIABLE, "the environment variable that holds a URL with a password or another secret", default=""
    )
    authorization_env: str = setting(
        "authorization_env",
        VARIABLE,
        'the environment variable that holds the whole Authorization header, "Bearer …"',
        default="",
    )
    authorization_header: str = setting("authorization_header", NAME, "the header's name", default="Authorization")
    headers: Headers = setting("headers", HEADERS, "headers for every request", default=())
    headers_env: Headers = setting(
        "headers_env", HEADER_VARIABLES, "secret headers, each with the variable that holds its value", default=()
    )
    send_trace: bool = setting("send_trace", BOOL, "send a command's trace context as headers", default=True)
    forward_proxy: str = setting(
        "forward_proxy", http_url(with_path=False), "http://host:port of a proxy to connect through", default=""
    )
    forward_proxy_env: str = setting(
        "forward_proxy_env", VARIABLE, "the environment variable that holds a forward_proxy with a password", default=""
    )
    guarantee_name: str = setting(
        "guarantee",
        choice("keyed", "naked"),
        "keyed if the API honours idempotency keys, or else naked; required unless proxied",
        default="",
    )
    allow_duplicates: bool = setting("allow_duplicates", BOOL, "the opt-in that a naked resource needs", default=False)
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
    secret_env: str = setting(
        "secret_env", VARIABLE, "with proxied: the environment variable that holds the proxy's secret", default=""
    )
    concurrency: int = setting("concurrency", count(1, 1000), "requests at once", default=16)
    connect_timeout_ns: int = setting("connect_timeout", DURATION, "how long connecting may take", default=3 * SECOND)
    answer_timeout_ns: int = setting("answer_timeout", DURATION, "how long one answer may take", default=30 * SECOND)
    answer_bytes_max: int = setting(
        "answer_max", size(1 << 10, 64 << 10), "how much of an answer is read; more is cut off", default=32 << 10
    )

    @property
    def guarantee(self) -> Guarantee:
        # A proxy recognises repeats itself. Nothing is assumed of any other target.
        return Guarantee(self.guarantee_name or ("keyed" if self.proxied else "naked"))

    def validate(self, table: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
        naked = self.guarantee is Guarantee.NAKED
        if self.guarantee_name or self.proxied:
            yield from check_opt_in(self.guarantee, self.allow_duplicates)
        else:
            yield "guarantee", _NO_GUARANTEE
        if naked and self.proxied:
            yield "guarantee", "a proxy recognises repeats, also for an API that takes no keys; remove guarantee"
        if self.secret_env and not self.proxied:
            yield secret_key(table, "secret"), "needs proxied = true; for an API's own key, use authorization_env"
        if "url" not in table and not secret_key(table, "url"):
            yield "url", "missing: https://host/path that every path is added to, or url_env"
        for key in ("url", "forward_proxy"):
            if key in table and (secret := secret_key(table, key)):
                yield key, f"set either {key} or {secret}, not both"
        taken = {} if naked else {self.key_header.lower(): "the operation id (key_header)"}
        if self.authorization_env:
            taken[self.authorization_header.lower()] = f"the value of {secret_key(table, 'authorization')}"
        effects = {f"effects.{name}.headers": effect.headers for name, effect in self.effects.items()}
        secret = secret_key(table, "headers")
        for key, headers in {"headers": self.headers, secret: self.headers_env, **effects}.items():
            for name, _ in headers:
                if name.lower() in taken:
                    yield key, f"{name} already carries {taken[name.lower()]}"

    def _secret_url(self, environment: Mapping[str, str], variable: str, *, with_path: bool) -> str:
        try:
            return variable and parse_http_url(self.secret(environment, variable), with_path=with_path)
        except ValueError as error:
            raise misconfigured(self.name, f"the url in {variable}: {error}", f"correct {variable}") from None

    def address(self, environment: Mapping[str, str]) -> str:
        url = self.url or self._secret_url(environment, self.url_env, with_path=True)
        secret_names = [self.authorization_env and self.authorization_header, *(name for name, _ in self.headers_env)]
        if basic_credentials(url) and "authorization" in map(str.lower, secret_names):
            problem = f"the user and password in {self.url_env} would replace the configured Authorization header"
            raise misconfigured(self.name, problem, "remove either them or the header's setting")
        return url

    def proxy_address(self, environment: Mapping[str, str]) -> str:
        return self.forward_proxy or self._secret_url(environment, self.forward_proxy_env, with_path=False)

    def secret_headers(self, environment: Mapping[str, str]) -> Headers:
        authorization = self.authorization_env and self.secret(environment, self.authorization_env)
        headers = tuple((name, self.secret(environment, variable)) for name, variable in self.headers_env)
        if self.secret_env:
            try:
                # During a rotation the proxy accepts each of the secrets, so the first will do.
                headers += ((SECRET_HEADER, parse_secrets(self.secret(environment, self.secret_env))[0]),)
            except ValueError as error:
                raise misconfigured(self.name, str(error), f"correct {self.secret_env}") from None
        if not authorization.isascii() or not authorization.isprintable():
            raise misconfigured(self.name, "its authorization contains characters that a header cannot carry")
        return (*headers, (self.authorization_header, authorization)) if authorization else headers

    def make(self, cluster_id: str, environment: Mapping[str, str]) -> Resource:
        return HttpResource(self, cluster_id, environment)

    def compile(self, name: str, effect: HttpEffect) -> object:
        return RequestTemplate(self.name, name, effect)

    def check(self, environment: Mapping[str, str]) -> Iterator[Finding]:
        host = urlsplit(self.url).hostname or ""
        local = host in ("localhost", "::1") or host.startswith("127.")
        if (self.authorization_env or self.headers_env) and self.url.startswith("http:") and not local:
            yield Finding("url", "the authorization is sent without TLS", warning=True)
        yield from super().check(environment)

    def definition(self) -> dict[str, Any]:
        proxied = {"proxied": True} if self.proxied else {}
        definition = super().definition()
        for effect in definition["effects"].values():
            if not effect["headers"]:
                # Version 0.2.0 has no "headers" field, and its nodes must compute the same digest of the definition as
                # ours.
                del effect["headers"]
        return {**definition, "key": [self.key_header, self.key_quotes], **proxied}
