"""Assembles and runs a proxy process."""

import asyncio
import signal
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import partial

from ...base.forks import handle_signal
from ...base.logs import get_logger
from ...resources.common.http.client import HttpClient
from ...resources.common.http.secrets import origin
from ...resources.common.secret_files import POLL_S, SecretFile, file_contents
from ...transport.address import ThreadResolver, host_of, parse_address
from ...transport.descriptors import provide_descriptors
from ...transport.door import port_name
from ...transport.http.messages import buffered
from ...transport.http.port import CONNECTIONS_MAX, HttpPort
from ..process.starting import Patience
from .callers import guarded
from .forwarding import FencedProxy
from .settings import ProxySettings
from .store import ProxyStore

_LOG = get_logger("fencepost.proxy")


async def rehearse(settings: ProxySettings) -> None:
    """Raise what the proxy's door would at a start. A name that does not resolve here is not taken for loopback."""
    hosts = [host_of(settings.listen)]
    with suppress(OSError):
        hosts = [host for host, _ in await ThreadResolver().resolve(*parse_address(settings.listen))]
    settings.door.check(port_name("http", settings.listen), hosts)


async def run_proxy(settings: ProxySettings, environment: Mapping[str, str], patience: Patience) -> int:
    """Serve until SIGTERM or SIGINT, and return the exit code. Raises :class:`ConfigurationError`."""
    provide_descriptors(connections=CONNECTIONS_MAX, for_resources=CONNECTIONS_MAX)
    loop = asyncio.get_running_loop()
    handle_signal(signal.SIGHUP, lambda: _LOG.warning("reload_unsupported", next_step="restart the proxy"))
    open_store = partial(
        ProxyStore,
        settings.fence,
        resource=settings.resource,
        cluster=settings.cluster,
        upstream=settings.upstream,
        mode=settings.mode,
        now_ns=time.time_ns(),
    )
    store = await patience.retry(open_store)
    client = HttpClient(
        settings.resource,
        "http",
        settings.upstream,
        connect_ns=settings.connect_timeout_ns,
        answer_ns=settings.answer_timeout_ns,
        connections=CONNECTIONS_MAX,
        body_bytes_max=settings.answer_bytes_max,
        tls=settings.tls,
    )
    proxy = FencedProxy(store, client, settings, environment.get(settings.authorization_env, ""))
    following = None
    if isinstance(file := settings.authorization_env, SecretFile):
        (proxy.authorization,) = file_contents(file)
        following = loop.create_task(_follow_secret(proxy, file))
    app = guarded(buffered(proxy), settings, settings.secrets(environment))
    server = HttpPort(settings.listen, app, body_bytes_max=settings.body_bytes_max, door=settings.door)
    try:
        await client.open()
        await patience.retry(server.start)
        stop = asyncio.Event()
        for number in (signal.SIGTERM, signal.SIGINT):
            handle_signal(number, stop.set)
        _LOG.info(
            "proxy_started",
            listen=server.address,
            upstream=origin(settings.upstream),
            mode=store.mode.value,
            left_in_doubt=store.left_in_doubt,
        )
        await stop.wait()
        await proxy.drain((settings.connect_timeout_ns + settings.answer_timeout_ns) / 1e9)
        return 0
    finally:
        if following is not None:
            following.cancel()
        await server.close()
        await proxy.close()


async def _follow_secret(proxy: FencedProxy, file: SecretFile) -> None:
    """Reload the secret once two consecutive reads agree, since the file may be read while half written."""
    previous = proxy.authorization
    while True:
        await asyncio.sleep(POLL_S)
        (current,) = await asyncio.to_thread(file_contents, file)
        if previous and not current:
            _LOG.error("secret_unusable", error=f"{file} is empty or unreadable; the previous secret is still in use")
        elif current and current == previous != proxy.authorization:
            proxy.authorization = current
            _LOG.info("secret_changed", part="proxy")
        previous = current
