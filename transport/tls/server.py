"""The accepting end of TLS.

Until a client has authenticated, its input is processed in small steps within a CPU budget. The budget still applies
after the TLS handshake, because anyone can complete one and then send a costly stream of tiny records.
"""

import asyncio
import time
from collections import deque
from collections.abc import Callable

from ...base.errors import FencepostError, TlsFailed
from ..ratelimit import RateLimitedLog
from .layer import HANDSHAKE_RECORD, TlsLayer
from .node import NodeTls

HANDSHAKE_BYTES_MAX = 32 * 1024
_STEP_BYTES = 8 * 1024
_USUAL_STEPS = 5
HANDSHAKE_SHARE = 0.1
"""The fraction of the event loop's time that one port may spend on unauthenticated clients."""
BURST_S = 0.1
"""The most unused CPU budget, in seconds, that can be saved up for a burst of handshakes."""


class HandshakeQueue:
    """Runs one port's handshake steps: one per loop iteration, within a CPU budget, and each remote host in turn."""

    def __init__(self, cpu_s: Callable[[], float] = time.thread_time) -> None:
        self._cpu_s = cpu_s
        self._by_host: dict[str, deque[ServerLayer]] = {}
        self._paid_at_s = float("-inf")
        """The event loop time at which the CPU budget will have caught up with the handshake work done so far."""
        self._scheduled = False

    def add(self, layer: ServerLayer) -> None:
        waiting = self._by_host.setdefault(layer.host, deque())
        # Handshakes in progress go first. Otherwise, under overload, all of them would time out half done.
        waiting.insert(0 if 0 < layer.steps < _USUAL_STEPS else len(waiting), layer)
        self._schedule()

    def remove(self, layer: ServerLayer) -> None:
        self._by_host[layer.host].remove(layer)
        if not self._by_host[layer.host]:
            del self._by_host[layer.host]

    def refund(self, layer: ServerLayer) -> None:
        """Return the CPU time spent on a client to the budget once the client has authenticated.

        Otherwise the budget would delay legitimate clients, which all reconnect at once after a failover.
        """
        self._paid_at_s -= layer.cost_s / HANDSHAKE_SHARE
        layer.cost_s = 0.0

    def _schedule(self) -> None:
        if self._by_host and not self._scheduled:
            self._scheduled = True
            loop = asyncio.get_running_loop()
            loop.call_later(max(0.0, self._paid_at_s - loop.time()), self._run)

    def _run(self) -> None:
        self._scheduled = False
        if not self._by_host:
            return
        host = next(iter(self._by_host))
        waiting = self._by_host[host] = self._by_host.pop(host)
        self.remove(layer := waiting[0])
        earliest_s = asyncio.get_running_loop().time() - BURST_S / HANDSHAKE_SHARE
        began_s = self._cpu_s()
        self._scheduled = True  # The step may queue itself again. Delay scheduling until its cost has been counted.
        try:
            layer.step()
        finally:
            spent_s = self._cpu_s() - began_s
            layer.cost_s += spent_s
            self._paid_at_s = max(self._paid_at_s, earliest_s) + spent_s / HANDSHAKE_SHARE
            if layer.known:
                self.refund(layer)
            self._scheduled = False
            self._schedule()


class ServerLayer(TlsLayer):
    """The server side of TLS. ``inner`` is connected at once, so its timeout and limits cover the TLS handshake too."""

    _remote_certificate = "the client's certificate"

    def __init__(
        self,
        inner: asyncio.Protocol,
        tls: NodeTls,
        queue: HandshakeQueue,
        refusal: Callable[[FencepostError], bytes],
        log: RateLimitedLog,
    ) -> None:
        super().__init__(inner)
        self._tls = tls
        self._queue = queue
        self._refusal = refusal
        self._log = log
        self._held = bytearray()
        self._handshake_bytes = self.steps = 0
        self._paused = self._queued = self._plain = self.known = False
        self.cost_s = 0.0
        self.host = ""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self.host = (transport.get_extra_info("peername") or "?")[0]
        self._inner.connection_made(self)

    def data_received(self, data: bytes) -> None:
        if self.known and not self._held:
            self._incoming.write(data)
            self._decrypt()
        elif self._plain:
            self._inner.data_received(data)
        elif self._failure is not None:
            self.abort()
        elif self.stage or data[0] == HANDSHAKE_RECORD:
            self._held += data
            self._await_turn()
        elif self._tls.allow_plain:
            self._plain = True
            self._tls.plain.add(self)
            self._inner.data_received(data)
        else:
            error = TlsFailed(
                "this port requires TLS",
                next_step="clients need --ca, with --cert and --key or a token; nodes need [tls]; HTTP needs https://",
            )
            self.write(self._refusal(error))
            self.fail(error)

    @property
    def stage(self) -> int:
        """The handshake's progress: 0 nothing received, 1 hello queued, 2 in progress, 3 complete."""
        return bool(self._held) if self._ssl is None else 2 + self.established

    def step(self) -> None:
        self._queued = False
        if self.is_closing() or self._failure is not None:
            self.abort()
            return
        if self._ssl is None:
            self._ssl = self._tls.server_context().wrap_bio(self._incoming, self._outgoing, server_side=True)
            self._tls.sessions.add(self)
        self.steps += 1
        fed = self._incoming.write(self._held if self.known else self._held[:_STEP_BYTES])
        del self._held[:fed]
        if not self.established:
            self._handshake_bytes += fed
            if self._handshake():
                self.known = self.certificate is not None and not self._tls.revoked(self.certificate)
            elif self._handshake_bytes > HANDSHAKE_BYTES_MAX:
                self.fail(TlsFailed(f"a TLS handshake of more than {HANDSHAKE_BYTES_MAX} bytes"))
        if self.established:
            self._decrypt()
        self._await_turn()

    def _await_turn(self) -> None:
        if self.is_closing():
            return
        if self._held and not self._queued:
            self._queued = True
            self._queue.add(self)
        if self._paused or len(self._held) > _STEP_BYTES:
            self._socket.pause_reading()
        else:
            self._socket.resume_reading()

    def pause_reading(self) -> None:
        self._paused = True
        self._await_turn()

    def resume_reading(self) -> None:
        self._paused = False
        self._await_turn()

    def eof_received(self) -> bool | None:
        return self._plain and self._inner.eof_received()

    def authenticated(self) -> None:
        """The client has proved who it is, for example by a token."""
        self.known = self.established
        self._queue.refund(self)

    def fail(self, error: FencepostError) -> None:
        if isinstance(error, TlsFailed):
            self._log.warning("tls_failed", remote=self.host, reason=error.message, next_step=error.next_step)
        if self._failure is None and self._outgoing.pending and not self.established:
            # Do not close yet. The client's first request is on its way, so closing would reset the connection, and the
            # client would never see the TLS alert.
            self._failure = error
            self._flush()
        else:
            super().fail(error)

    def connection_lost(self, exc: Exception | None) -> None:
        if self._queued:
            self._queue.remove(self)
        self._held.clear()
        self._tls.plain.discard(self)
        # Break the reference cycle: the garbage collector does not see how much memory OpenSSL holds.
        inner, self._inner = self._inner, asyncio.Protocol()
        inner.connection_lost(self._failure or exc)
