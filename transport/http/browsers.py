"""Keeps other sites' pages from using a caller's rights. A browser's socket belongs to the user who runs it."""

import re
from collections.abc import Mapping
from functools import lru_cache

from ...base.principal import PermissionDenied
from ..address import format_address, host_of, is_loopback


def require_same_origin(headers: Mapping[bytes, bytes]) -> None:
    site, origin = headers.get(b"sec-fetch-site"), headers.get(b"origin")
    foreign = origin is not None and origin.partition(b"://")[2].lower() != headers.get(b"host", b"-").lower()
    if site != b"same-origin" and (foreign or site not in (None, b"none")):
        raise PermissionDenied("requests from a page of another origin are refused")


def require_own_host(headers: Mapping[bytes, bytes], listen: str) -> None:
    """A site can point its own DNS name at this machine (DNS rebinding), but the Host header then reveals it."""
    if host := _foreign_host(headers.get(b"host", b"localhost"), listen):
        raise PermissionDenied(
            f"the Host {host} is not this machine", next_step="use localhost or 127.0.0.1, or send a credential"
        )


@lru_cache(maxsize=64)
def _foreign_host(authority: bytes, listen: str) -> str:
    host = re.sub(r":[0-9]*$", "", authority.decode("latin-1")).strip("[]").lower()
    return "" if host == host_of(listen).lower() or is_loopback(format_address(host, 0)) else repr(host)
