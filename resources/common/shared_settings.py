"""Settings that several kinds of resource share."""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar
from urllib.parse import urlsplit

from ...base.errors import ConfigurationError
from ...base.settings import BOOL, DURATION, PATH, TEXT, Kind, count, did_you_mean, setting, show
from ...base.units import SECOND
from ...outbox.resource import Guarantee
from .registration import ResourceSettings
from .secret_files import SecretFile
from .server_url import MALFORMED, is_malformed, malformed, split_url

HOLDS_PASSWORD = "holds a password; put the whole address into an environment variable and set url_env"


def _parse_variable(value: Any, _folder: Path) -> str:
    if not isinstance(value, str) or re.fullmatch(r"[A-Za-z_][A-Za-z0-9_]*", value) is None:
        # Show the value only if it looks like a variable name. Otherwise it may be the secret itself, and this error
        # can appear in the log and in the status.
        shown = show(value) if isinstance(value, float) or re.fullmatch(r"[\w${}-]{0,30}", str(value)) else "its value"
        raise ValueError(f"{shown} is not the name of an environment variable")
    return value


SECRET_FILE = Kind("path", lambda value, folder: SecretFile(PATH.parse(value, folder)))
VARIABLE = Kind("environment variable", _parse_variable, from_file=SECRET_FILE)
"""The name of an environment variable. Read its value with ``ResourceSettings.secret``. If the setting's key is
``NAME_env``, users may set ``NAME_file`` instead, and the resource is made anew whenever that file changes."""


def allow_keyed_setting() -> Any:
    """The setting by which a ``fenced`` kind accepts a target that cannot keep that promise."""
    return setting(
        "allow_keyed", BOOL, "use a target that may lose applied commands, instead of waiting", default=False
    )


def secret_key(table: Mapping[str, Any], name: str) -> str:
    """Which of the keys ``NAME_env`` and ``NAME_file`` the table uses for the secret ``name``; empty if neither."""
    return next((key for key in (f"{name}_env", f"{name}_file") if key in table), "")


def check_opt_in(guarantee: Guarantee, allow_duplicates: bool) -> Iterator[tuple[str, str]]:
    """Yield a key and a message unless ``allow_duplicates`` is set for a naked resource, and for no other."""
    if guarantee is Guarantee.NAKED and not allow_duplicates:
        risk = "a naked resource checks neither token nor operation id, so a crash can leave an effect done twice"
        yield "allow_duplicates", f"{risk} or not at all; write allow_duplicates = true if that is acceptable"
    if guarantee is not Guarantee.NAKED and allow_duplicates:
        yield "allow_duplicates", f"only for naked resources; this one is {guarantee}"


def word_lists(noun: str, example: str) -> Kind:
    """The type of a setting whose value is a list of lists of strings, such as Redis commands."""

    def parse(value: Any, _folder: Path) -> tuple[tuple[str, ...], ...]:
        if not isinstance(value, list) or not value or not all(isinstance(words, list) and words for words in value):
            raise ValueError(f"{show(value)} is not a list of {noun}s such as {example}")
        for word in (word for words in value for word in words):
            if not isinstance(word, str):
                raise ValueError(f"{show(word)} is not a string; write every word of a {noun} in quotes")
        return tuple(tuple(words) for words in value)

    return Kind(f"list of {noun}s", parse, text=False)


STEPS = word_lists("step", '[["append", "{account}", "{payload}"]]')


def http_url(*, with_path: bool) -> Kind:
    """The type of a setting whose value is an HTTP URL without credentials."""

    def parse(value: Any, folder: Path) -> str:
        url = parse_http_url(TEXT.parse(value, folder), with_path=with_path)
        if "@" in urlsplit(url).netloc:
            raise ValueError("holds a user or a password; put that into an environment variable")
        return url

    return Kind("URL", parse)


def parse_http_url(url: str, *, with_path: bool) -> str:
    """Check an HTTP URL. ``with_path`` allows a path and a query. Raises ValueError, which does not quote the URL."""
    url = url.strip()
    try:
        parts = urlsplit(url)
        _ = parts.port  # Reading the port raises ValueError if the port is invalid.
    except ValueError:
        raise ValueError("not an address") from None
    if parts.scheme not in ("https", "http") or not parts.hostname:
        raise ValueError("must begin with https://" + did_you_mean(parts.scheme, ("https", "http")))
    if parts.fragment or (not with_path and (parts.query or parts.path.strip("/"))):
        raise ValueError("must end with its " + ("path or query" if with_path else "host or port"))
    return url


@dataclass(frozen=True, kw_only=True)
class ServerSettings(ResourceSettings):
    """The settings of a resource on a server. A URL with a password comes from the environment, not the file."""

    schemes: ClassVar[tuple[str, ...]] = ()
    """The URL schemes that are accepted. If this is empty, every scheme is accepted."""
    example_url: ClassVar[str] = "scheme://host:port"
    """Shown to a user who has not set an address."""

    url: str = setting("url", TEXT, "the server's URL, without a password", default="")
    url_env: str = setting(
        "url_env", VARIABLE, "the environment variable that holds a URL with a password or another secret", default=""
    )
    connect_timeout_ns: int = setting("connect_timeout", DURATION, "how long connecting may take", default=3 * SECOND)

    def validate(self, table: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
        if (secret := secret_key(table, "url")) and "url" in table:
            yield "url", f"set either url or {secret}, not both"
        elif not secret and "url" not in table:
            yield "url_env", f'missing: the environment variable that holds the address, or url = "{self.example_url}"'
        if not self.url:
            return
        if is_malformed(url := self.standard_url(self.url)):
            yield "url", f"not an address: it {MALFORMED}"
        elif (parts := split_url(url)).scheme not in self.schemes and self.schemes:
            yield "url", f"must begin with {self.schemes[0]}://" + did_you_mean(parts.scheme, self.schemes)
        elif parts.password is not None or "password=" in parts.query:
            yield "url", HOLDS_PASSWORD

    def standard_url(self, url: str) -> str:
        """Rewrite a URL from the other spellings that this kind accepts."""
        return url

    def address(self, environment: Mapping[str, str]) -> str:
        """The URL to connect to. Raises :class:`ConfigurationError`, which does not quote it."""
        if not self.url_env:
            return self.standard_url(self.url)
        url = self.standard_url(self.secret(environment, self.url_env))
        if is_malformed(url):
            raise malformed(self.name, f"the url in {self.url_env}")
        if split_url(url).scheme not in self.schemes and self.schemes:
            raise ConfigurationError(
                f"resource {self.name!r}: the url in {self.url_env} does not begin with {self.schemes[0]}://",
                next_step=f"correct {self.url_env} where the node runs",
            )
        return url


@dataclass(frozen=True, kw_only=True)
class BoundedLedgerSettings(ResourceSettings):
    """The settings of a resource whose ledger remembers only the latest commands."""

    compared = ("kept",)

    batch_limit: int = setting("batch_limit", count(1, 10_000), "maximum commands per batch", default=256)
    kept: int = setting(
        "kept", count(1, 100_000), "operations that are recognised exactly; older ones are put in doubt", default=1024
    )

    def validate(self, table: Mapping[str, Any]) -> Iterator[tuple[str, str]]:
        if self.kept < self.batch_limit:
            yield "kept", less_than_a_batch(self.kept, self.batch_limit)


def less_than_a_batch(kept: int, batch_limit: int) -> str:
    return f"{kept} is less than batch_limit, {batch_limit}: part of a batch would not be recognised after a crash"
