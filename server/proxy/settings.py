"""The ``[proxy]`` table of a configuration file."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path

from ...base.errors import ConfigurationError
from ...base.settings import (
    ADDRESS,
    BOOL,
    DURATION,
    NAME,
    PATH,
    TEXT,
    Document,
    Kind,
    choice,
    parse_name,
    read_file_text,
    setting,
    size,
)
from ...base.units import SECOND
from ...outbox.resource import FenceMode
from ...resources.common.http.client import uses_tls
from ...resources.common.secret_files import SecretFile, read_secret
from ...resources.common.shared_settings import VARIABLE
from ...resources.common.tls import ClientTls, TlsFiles
from ...transport.door import Door
from ..process.accepted_secrets import MAKE_A_SECRET, AcceptedSecrets

_CLUSTER = Kind("name", lambda value, _: value if re.fullmatch("etcd:[0-9]+", str(value)) else parse_name(value))


@dataclass(frozen=True, kw_only=True)
class ProxySettings(TlsFiles):
    """One proxy in front of one API. Durations are nanoseconds."""

    listen: str = setting("listen", ADDRESS, "host:port to listen on")
    upstream: str = setting("upstream", TEXT, "https://host/path of the API; every path is added to it")
    fence: Path = setting("fence", PATH, "the SQLite file that stores this API's fence and operations")
    cluster: str = setting("cluster", _CLUSTER, "the id of the only cluster whose tokens are compared, or etcd:ID")
    resource: str = setting("resource", NAME, "the API's name in logs and responses", default="api")
    mode_name: str = setting(
        "mode",
        choice(FenceMode.OBSERVE.value, FenceMode.ENFORCE.value),
        "observe counts missing and stale tokens; enforce rejects them and cannot be undone",
        default=FenceMode.ENFORCE.value,
    )
    upstream_keyed: bool = setting(
        "upstream_keyed",
        BOOL,
        "whether the API recognises the Idempotency-Key: only then is a request resent after a lost response",
        default=False,
    )
    horizon_ns: int = setting(
        "horizon",
        DURATION,
        "with upstream_keyed: how long a request may be resent; less than the API keeps its keys",
        default=23 * 3600 * SECOND,
    )
    authorization_env: str = setting(
        "authorization_env",
        VARIABLE,
        "the environment variable with the Authorization header for the API, if callers should not have it",
        default="",
    )
    secret_env: str = setting(
        "secret_env",
        VARIABLE,
        "the environment variable with the secret that callers must send; several during a rotation",
        default="",
    )
    insecure: bool = setting(
        "insecure", BOOL, "without a secret, serve whoever reaches the port, from any machine", default=False
    )
    connect_timeout_ns: int = setting("connect_timeout", DURATION, "how long connecting may take", default=3 * SECOND)
    answer_timeout_ns: int = setting("answer_timeout", DURATION, "how long one answer may take", default=30 * SECOND)
    body_bytes_max: int = setting("body_max", size(1 << 10, 64 << 20), "the largest body of a request", default=1 << 20)
    answer_bytes_max: int = setting(
        "answer_max", size(1 << 10, 64 << 20), "how much of an answer is kept and passed on", default=1 << 20
    )
    log_level: str = setting(
        "log_level", choice("debug", "info", "warning", "error"), "what is logged to stderr", default="info"
    )

    @property
    def mode(self) -> FenceMode:
        return FenceMode(self.mode_name)

    @property
    def door(self) -> Door:
        remedy = f"set secret_env or secret_file in [proxy], and in each resource that uses it; {MAKE_A_SECRET}"
        return Door(asks_everyone=bool(self.secret_env), insecure=self.insecure, remedy=remedy)

    def secrets(self, environment: Mapping[str, str]) -> AcceptedSecrets:
        """The secrets that callers may send. Raises ValueError."""
        place = self.secret_env
        return AcceptedSecrets(
            "proxy", place if isinstance(place, SecretFile) else place and read_secret(environment, place)
        )

    @property
    def tls(self) -> ClientTls:
        """The TLS settings for connections to the API. Raises :class:`ConfigurationError`."""
        return self.client_tls(self.resource, encrypted=uses_tls(self.upstream))


def load_proxy(path: Path, environment: Mapping[str, str], *, with_secret: bool = True) -> ProxySettings:
    """Read ``[proxy]`` and ignore other tables. Raises :class:`ConfigurationError`, listing every problem."""
    try:
        text = read_file_text(path)
    except ValueError as error:
        raise ConfigurationError(str(error)) from error
    document = Document(str(path), text, path.absolute().parent)
    if not document.problems and "proxy" not in document.root:
        document.problem(["proxy"], "missing: a table [proxy] with listen, upstream, fence and cluster")
    settings = document.section(ProxySettings, document.table(document.root, ["proxy"]), ["proxy"])
    if settings is not None and not settings.upstream.startswith(("http://", "https://")):
        document.problem(["proxy", "upstream"], "must begin with http:// or https://")
    if settings is not None and isinstance(settings.authorization_env, SecretFile):
        try:
            if with_secret:
                read_secret(environment, settings.authorization_env)
        except ValueError as error:
            document.problem(["proxy", "authorization_file"], str(error))
    elif settings is not None and settings.authorization_env and settings.authorization_env not in environment:
        document.problem(["proxy", "authorization_env"], f"{settings.authorization_env} is not set")
    if settings is not None:
        is_file = isinstance(settings.secret_env, SecretFile)
        try:
            if with_secret or not is_file:
                settings.secrets(environment)
        except ValueError as error:
            document.problem(["proxy", "secret_file" if is_file else "secret_env"], str(error))
    try:
        if settings is not None and (tls := settings.tls).configured:
            tls.load()
    except ConfigurationError as error:
        document.problem(["proxy"], error.message)
    if document.problems or settings is None:
        raise ConfigurationError(
            f"{path} has problems; nothing was started",
            tried=[str(problem) for problem in document.problems],
            next_step=f"correct it, then:  fencepost proxy --config {path}",
        )
    return settings
