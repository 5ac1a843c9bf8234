"""Rejects malformed database URLs. A driver could mistake part of the password for a host or port, and print it."""

import re
from urllib.parse import SplitResult, urlsplit

from ...base.errors import ConfigurationError
from .errors import misconfigured

MALFORMED = (
    "is malformed: check host and port, and percent-encode special characters in the user and password "
    "(# as %23, / as %2F, ? as %3F, @ as %40, % as %25, [ as %5B, ] as %5D)"
)
_HOST = re.compile(r"(\[[^\]]*\]|[^:]*)(:\d*)?")
_HOSTS = re.compile(r"[^/?#]*//(?:[^/?#]*@)?([^/?#]*)")


def split_url(url: str, *, allow_fragments: bool = True) -> SplitResult:
    """Like ``urlsplit``, which in many releases of Python refuses a list of hosts that includes an IPv6 address."""
    found = _HOSTS.match(url)
    if found is None or "," not in found[1] or "[" not in found[1]:
        return urlsplit(url, allow_fragments=allow_fragments)
    # Split the URL as if it named that address alone, and then put the list back.
    address = next(host for host in found[1].split(",") if "[" in host)
    parts = urlsplit(url[: found.start(1)] + address + url[found.end(1) :], allow_fragments=allow_fragments)
    credentials, at, _ = parts.netloc.rpartition("@")
    return parts._replace(netloc=credentials + at + found[1].strip())


def is_malformed(url: str) -> bool:
    try:
        parts = split_url(url)
    except ValueError:
        return True
    credentials, _, hosts = parts.netloc.rpartition("@")
    # A #, / or ? in the password ends the authority early, and the real host follows a later @.
    cut_short = "@" in parts.fragment + parts.query.partition("=")[0] or re.search(r"@.*[:/.]", parts.path)
    return bool(
        (cut_short and ":" in parts.netloc)
        or ("@" in credentials and parts.scheme.startswith("postgres"))  # asyncpg splits at the first @.
        or not all(_HOST.fullmatch(host) for host in hosts.split(","))
    )


def malformed(resource: str, where: str = "its url") -> ConfigurationError:
    """The error for a malformed URL. Its message quotes no part of the URL, which may hold a password."""
    return misconfigured(resource, f"{where} {MALFORMED}", "write it as scheme://user:password@host:port/database")


def place_of(url: str) -> str:
    """Host, port and database: the part of a URL that may be shown."""
    try:
        parts = split_url(url)
    except ValueError:
        return "the server"
    return parts.netloc.rpartition("@")[2] + parts.path or "the server"
