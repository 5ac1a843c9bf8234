"""Connects to the first host of a URL that answers and is suitable."""

import asyncio
import contextlib
import random
import socket
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

lazy import asyncpg

from ..common.tls import TlsFiles
from .errors import sqlstate
from .tls import transports
from .url import Host, hosts_of, parse, server_settings, with_defaults

GRACE_S = 0.1
"""How long an attempt to connect goes on after its caller is cancelled."""

_PASSED_ON = ("user", "password", "passfile", "krbsrvname", "gsslib")
_TCP_OPTIONS = {
    "keepalives_idle": "TCP_KEEPIDLE",
    "keepalives_interval": "TCP_KEEPINTVL",
    "keepalives_count": "TCP_KEEPCNT",
    "tcp_user_timeout": "TCP_USER_TIMEOUT",
}


class Unsuitable(Exception):
    """The server answers, but must not be used. The message is worded to follow the server's name."""

    def __init__(self, why: str, next_step: str) -> None:
        super().__init__(why)
        self.next_step = next_step


class NoHost(Exception):
    def __init__(self, failures: dict[Host, Exception]) -> None:
        super().__init__("; ".join(f"{host}: {error}" for host, error in failures.items()))
        self.failures = failures


class Connector:
    """Opens connections. It rereads parameters and certificates each time, so that renewed credentials take effect."""

    def __init__(self, url: str, *, tls: TlsFiles, timeout_s: float) -> None:
        self._url = url
        self._tls = tls
        self._timeout_s = timeout_s
        self._silent: list[Host] = []
        """Hosts that did not answer, the most recent last. They are tried after the others, because the caller's own
        deadline may leave time for only one."""

    async def connect(
        self, check: Callable[[Any, Mapping[str, str]], Awaitable[None]] | None, application: str, timeout_s: float
    ) -> Any:
        """Open an asyncpg connection on which a statement may take ``timeout_s``.

        ``check`` decides whether a host is suitable, as ``target_session_attrs`` does in libpq. It is called with the
        connection and the URL's parameters. Raises :class:`~.url.UnusableUrl` or :class:`NoHost`.
        """
        parameters = with_defaults(parse(self._url))
        options: dict[str, Any] = {name: parameters[name] for name in _PASSED_ON if name in parameters}
        options |= {
            "database": parameters.get("dbname"),
            "direct_tls": parameters.get("sslnegotiation") == "direct",
            "target_session_attrs": "any" if check else parameters.get("target_session_attrs"),
            "server_settings": server_settings(parameters) | {"application_name": application},
            "command_timeout": timeout_s,
            "statement_cache_size": 0,
        }
        hosts = hosts_of(parameters)
        if parameters.get("load_balance_hosts") == "random":
            random.shuffle(hosts)
        hosts.sort(key=lambda host: self._silent.index(host) if host in self._silent else -1)
        failed = (OSError, UnicodeError, Unsuitable, asyncpg.PostgresError, asyncpg.InterfaceError)
        failures: dict[Host, Exception] = {}
        for host in hosts:
            self._silent = [*(each for each in self._silent if each != host), host]
            try:
                with contextlib.ExitStack() as on_failure:
                    connection = await self._connect_to(host, parameters, options)
                    on_failure.callback(connection.terminate)
                    _set_keepalives(connection, parameters)
                    if check:
                        await check(connection, parameters)
                    on_failure.pop_all()
            except (*failed, asyncpg.InternalClientError) as error:
                failures[host] = error
                if not isinstance(error, TimeoutError):
                    self._silent.remove(host)
            else:
                self._silent.remove(host)
                return connection
        raise NoHost(failures)

    async def _connect_to(self, host: Host, parameters: Mapping[str, str], options: Mapping[str, Any]) -> Any:
        timeout_s = max(int(parameters.get("connect_timeout", 0)), 0) or self._timeout_s
        errors: list[Exception] = []
        for ssl in await asyncio.to_thread(transports, parameters, self._tls, host.name):
            try:
                return await _with_grace(
                    asyncpg.connect(host=host.address or None, port=host.port, ssl=ssl, timeout=timeout_s, **options)
                )
            except TimeoutError:
                raise TimeoutError(f"no answer within {timeout_s:g} s") from None
            except (OSError, asyncpg.PostgresError) as error:
                errors.append(error)
                if not isinstance(error, OSError) and sqlstate(error)[:2] not in ("08", "28"):
                    break  # switching TLS on or off helps only with handshake and pg_hba.conf errors
        # If connecting fails both with and without TLS, report the most informative error. A wrong password says more
        # than a pg_hba.conf rule that refuses one of the two ways.
        raise max(errors, key=lambda e: (isinstance(e, asyncpg.InvalidPasswordError), not isinstance(e, OSError)))


async def _with_grace(connecting: Awaitable[Any]) -> Any:
    """Return the new connection. If the caller is cancelled, let the attempt go on briefly, and discard its result.

    If asyncpg is cancelled just as the server accepts, it abandons a failed future, which asyncio logs as an error.
    """
    attempt = asyncio.ensure_future(connecting)
    try:
        await asyncio.wait([attempt])
    except asyncio.CancelledError:
        attempt.add_done_callback(_discard)
        try:
            for _ in range(10):  # A stall of the event loop uses up only one of these waits.
                await asyncio.wait([attempt], timeout=GRACE_S / 10)
        finally:
            attempt.cancel()
            await asyncio.wait([attempt])
        raise
    return attempt.result()


def _discard(attempt: asyncio.Future[Any]) -> None:
    if not attempt.cancelled() and attempt.exception() is None:
        attempt.result().terminate()


def _set_keepalives(connection: Any, parameters: Mapping[str, str]) -> None:
    """Apply the URL's TCP keepalive parameters. Like libpq, skip options that the socket does not support.

    This uses asyncpg's private attributes, because asyncpg has no public access to its socket. Without them, the
    system's defaults apply.
    """
    with contextlib.suppress(OSError, AttributeError):
        tcp = connection._transport.get_extra_info("socket")
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, int(int(parameters.get("keepalives", 1)) != 0))
        for name, option in _TCP_OPTIONS.items():
            if int(parameters.get(name, 0)) > 0 and hasattr(socket, option):
                tcp.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), int(parameters[name]))
