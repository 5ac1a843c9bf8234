"""Assembles and runs a proxy process."""

from __future__ import annotations

import asyncio
import signal
import time
from collections.abc import Mapping

from ...raft.logs import get_logger
from ...resources.common.http_client import HttpClient
from ...resources.common.http_secrets import origin
from ...transport.descriptors import provide_descriptors
from ...transport.http_messages import buffered
from ...transport.http_port import CONNECTIONS_MAX, HttpPort
from .forwarding import FencedProxy
from .marks import Marks
from .settings import ProxySettings

_LOG = get_logger("fencepost.proxy")


async def run_proxy(settings: ProxySettings, environment: Mapping[str, str]) -> int:
    """Serve until SIGTERM or SIGINT, and return the exit code. Raises :class:`ConfigurationError`."""
    provide_descriptors(connections=CONNECTIONS_MAX, for_resources=CONNECTIONS_MAX)
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    marks = Marks(
        settings.fence,
        resource=settings.resource,
        cluster=settings.cluster,
        upstream=settings.upstream,
        mode=settings.mode,
        now_ns=time.time_ns(),
    )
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
    proxy = FencedProxy(marks, client, settings, environment.get(settings.authorization_env, ""))
    server = HttpPort(settings.listen, buffered(proxy), body_bytes_max=settings.body_bytes_max)
    try:
        await client.open()
        await server.start()
        _LOG.info(
            "proxy started",
            listen=server.address,
            upstream=origin(settings.upstream),
            mode=marks.mode.value,
            left_in_doubt=marks.left_in_doubt,
        )
        if server.exposed:
            _LOG.warning("proxy can be reached from other machines: who reaches it may claim", listen=server.address)
        await stop.wait()
        await proxy.drain((settings.connect_timeout_ns + settings.answer_timeout_ns) / 1e9)
        return 0
    finally:
        await server.close()
        await proxy.close()
