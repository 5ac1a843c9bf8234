"""Parsing and resolving ``host:port`` addresses.

Every connection attempt resolves again; a name that does not resolve counts as a peer that is down. Each lookup has its
own daemon thread, so that it delays neither other lookups nor process exit. ``loop.getaddrinfo`` would queue behind the
application's blocking calls in the default executor.
"""

import asyncio
import ipaddress
import socket
import threading
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import Protocol

from ..base.errors import ConfigurationError, FencepostError


def parse_address(text: str) -> tuple[str, int]:
    """``host:port`` or ``[v6]:port`` as (host, port). Raises :class:`ConfigurationError`."""
    host, colon, port_text = text.strip().rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        raise ConfigurationError(f"address {text!r} is ambiguous", next_step="write an IPv6 address as [address]:port")
    if not colon or not host or not port_text.isascii() or not port_text.isdigit() or int(port_text) > 65535:
        raise ConfigurationError(
            f"{text!r} is not an address", next_step="write it as host:port, such as 127.0.0.1:7101"
        )
    return host, int(port_text)


def format_address(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def host_of(address: str) -> str:
    return address.rpartition(":")[0].strip("[]")


def is_wildcard(address: str) -> bool:
    """Whether the host is 0.0.0.0 or ``::``. A node can listen on such an address, but others cannot dial it."""
    host = host_of(address)
    return bool(host) and not host.strip("0.:")


def is_loopback(address: str) -> bool:
    """Whether the host is localhost or a loopback IP address. Any other name gives False, without a DNS lookup."""
    host = host_of(address).lower()
    with suppress(ValueError):
        return ipaddress.ip_address(host.removeprefix("::ffff:")).is_loopback
    return host == "localhost"


def is_machine_name(address: str) -> bool:
    """Whether the host is a name other than localhost. Different machines may resolve it differently."""
    with suppress(ValueError):
        ipaddress.ip_address(host_of(address))
        return False
    return bool(host_of(address)) and not is_loopback(address) and not is_wildcard(address)


def dialable(address: str, *same_machine: str) -> str:
    """Replace a wildcard host in ``address`` with the first non-wildcard host of the addresses in ``same_machine``.

    Returns an empty string if every host is a wildcard.
    """
    if not is_wildcard(address):
        return address
    host = next((other.rpartition(":")[0] for other in same_machine if ":" in other and not is_wildcard(other)), "")
    return host and f"{host}:{address.rpartition(':')[2]}"


class Resolver(Protocol):
    async def resolve(self, host: str, port: int) -> list[tuple[str, int]]:
        """Numeric addresses of ``host`` in the order to try. Raises :class:`OSError` when there are none."""


Lookup = Callable[[str, int], list[tuple[str, int]]]


def _lookup(host: str, port: int) -> list[tuple[str, int]]:
    found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    return list(dict.fromkeys((str(address[0]), int(address[1])) for *_, address in found))


class ThreadResolver:
    """The system's resolver, in threads of its own. Must be used from one event loop."""

    def __init__(self, lookup: Lookup = _lookup) -> None:
        self._lookup = lookup
        self._lookups: dict[tuple[str, int], Future[list[tuple[str, int]]]] = {}

    async def resolve(self, host: str, port: int) -> list[tuple[str, int]]:
        with suppress(ValueError):
            return [(str(ipaddress.ip_address(host)), port)]
        # Concurrent lookups of one name share a thread.
        future = self._lookups.get((host, port))
        if future is None or future.done():
            future = Future()
            future.set_running_or_notify_cancel()  # A caller that times out must not cancel the shared lookup.
            name = f"fencepost-resolve-{host}"
            try:
                threading.Thread(target=self._work, args=(host, port, future), name=name, daemon=True).start()
            except RuntimeError as error:
                raise OSError(f"cannot resolve {host}: {error}") from error
            self._lookups[host, port] = future
        if found := await asyncio.wrap_future(future):
            return found
        raise OSError(f"{host} has no address")

    def _work(self, host: str, port: int, future: Future[list[tuple[str, int]]]) -> None:
        try:
            future.set_result(self._lookup(host, port))
        except OSError as error:
            future.set_exception(error)
        except ValueError as error:  # The host name contains a NUL, or has a part too long for IDNA.
            future.set_exception(OSError(f"{host!r} is not a host name: {error}"))


def describe_failure(error: BaseException) -> str:
    """A short reason for a failed connection, for logs and for the ``tried`` list of an error."""
    if isinstance(error, FencepostError):
        return error.message
    if isinstance(error, ConnectionRefusedError):
        return "connection refused"
    if isinstance(error, TimeoutError):
        return "no answer in time"
    if isinstance(error, socket.gaierror):
        return f"name does not resolve ({error.strerror or error})"
    if isinstance(error, OSError):
        return (error.strerror or str(error) or type(error).__name__).lower()
    return str(error) or type(error).__name__
