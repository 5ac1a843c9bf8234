"""Registers the kind ``s3``."""

from collections.abc import Mapping
from dataclasses import dataclass

from ...base.settings import DURATION, NAME, TEXT, setting, size
from ...base.units import SECOND
from ...outbox.resource import Guarantee, Resource
from ..common.http.client import uses_tls
from ..common.secret_files import SecretFile
from ..common.shared_settings import VARIABLE, BoundedLedgerSettings, allow_keyed_setting, http_url
from ..common.tls import TlsSettings
from .adapter import S3Resource
from .effect import S3Effect, Step
from .object import S3Place
from .signature import Credentials


@dataclass(frozen=True, kw_only=True)
class Settings(BoundedLedgerSettings, TlsSettings):
    kind = S3Resource.kind
    effect_type = S3Effect
    guarantee = Guarantee.FENCED
    library = "aiohappyeyeballs"

    bucket: str = setting("bucket", NAME, "an existing bucket")
    key: str = setting("key", TEXT, 'the object\'s key; "fencepost/NAME.json" if empty', default="")
    region: str = setting("region", NAME, "the region that requests are signed for", default="us-east-1")
    endpoint: str = setting("endpoint", http_url(with_path=False), "https://host:port of a non-AWS store", default="")
    access_key_env: str = setting(
        "access_key_env", VARIABLE, "the environment variable that holds the access key", default="AWS_ACCESS_KEY_ID"
    )
    secret_key_env: str = setting(
        "secret_key_env",
        VARIABLE,
        "the environment variable that holds the secret key",
        default="AWS_SECRET_ACCESS_KEY",
    )
    session_token_env: str = setting(
        "session_token_env",
        VARIABLE,
        "the environment variable that holds the session token; AWS_SESSION_TOKEN if that belongs to the access key",
        default="",
    )
    object_bytes_max: int = setting(
        "object_max",
        size(64 << 10, 32 << 20),
        "how large the object may grow; it is read and written whole",
        default=8 << 20,
    )
    allow_keyed: bool = allow_keyed_setting()
    connect_timeout_ns: int = setting("connect_timeout", DURATION, "how long connecting may take", default=3 * SECOND)
    answer_timeout_ns: int = setting("answer_timeout", DURATION, "how long one answer may take", default=10 * SECOND)

    def make(self, cluster_id: str, environment: Mapping[str, str]) -> Resource:
        return S3Resource(self, cluster_id, environment)

    def compile(self, name: str, effect: S3Effect) -> list[Step]:
        return [Step(self.name, name, words) for words in effect.steps]

    def access(self, environment: Mapping[str, str]) -> tuple[S3Place, Credentials]:
        tls = self.client_tls(self.name, encrypted=not self.endpoint or uses_tls(self.endpoint))
        place = S3Place(self.bucket, self.key or f"fencepost/{self.name}.json", self.region, self.endpoint, tls)
        keys = self.secret(environment, self.access_key_env), self.secret(environment, self.secret_key_env)
        return place, Credentials(*keys, self._session_token(environment, keys[0]))

    def _session_token(self, environment: Mapping[str, str], access_key: str) -> str:
        if isinstance(self.session_token_env, SecretFile):
            return self.secret(environment, self.session_token_env)
        if self.session_token_env:
            return environment.get(self.session_token_env, "")
        # Send AWS_SESSION_TOKEN only with the access key that it belongs to, so that it does not leak to another store.
        # Amazon's temporary access keys begin with ASIA, and never work without a token.
        belongs = access_key == environment.get("AWS_ACCESS_KEY_ID") or access_key.startswith("ASIA")
        return environment.get("AWS_SESSION_TOKEN", "") if belongs else ""
