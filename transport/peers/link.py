"""The outgoing link to one peer: one task that keeps dialling, and bounded queues.

Links share only the event loop, so a slow or dead peer does not delay the others.

A link may know several addresses of its peer: from the configuration file, from the log, and from the peer's own
handshake. It tries them in turn, beginning with the last one that worked. The handshake proves who answered.
"""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, Protocol

from ...base.errors import FencepostError, FrameInvalid, HandshakeRefused, TransportError
from ...base.logs import get_logger
from ...raft.ports import PeerHandler, Randomness
from ..address import Resolver, describe_failure
from ..backoff import Backoff
from ..connection import FramedConnection
from ..dialling import OutgoingConnection, dial
from ..tls.credentials import NodeCredentials
from ..tls.node import NodeTls
from ..wire.codec import MESSAGE_TYPES, FrameType, Hello, Welcome, error_of
from ..wire.handshake import LocalNode
from .identities import PeerIdentities
from .send_queues import SendQueues, Wire

_log = get_logger("fencepost.transport")


class PeerLimits(NamedTuple):
    """Limits of every peer link."""

    connect_timeout_s: float = 1.0
    """The time allowed for name resolution, connecting and the handshake together."""
    ping_s: float = 0.5
    missed_pings_max: int = 4
    """The link is closed after this many consecutive ping intervals without a byte from the peer."""
    queue_bytes_max: int = 24 * 1024 * 1024
    """The send queue's limit. It exceeds what Raft keeps in flight, so bursts to a healthy follower are not dropped."""
    queue_count_max: int = 1024
    write_buffer_bytes: int = 1024 * 1024
    """While the socket's write buffer holds more than this, messages wait in the send queue."""
    backoff_first_s: float = 0.05
    backoff_most_s: float = 1.0
    connections_max: int = 128
    """The most connections on the peer port, including unfinished handshakes."""
    handshake_sweeps: int = 6
    """Ping intervals allowed for an incoming handshake."""

    def stretched(self, election_timeout_s: float) -> PeerLimits:
        """These limits with timeouts that grow with an election timeout above one second.

        They never shrink, because a TLS handshake or a lost packet takes no less time in a cluster that elects sooner.
        The ping interval stays too, or a peer with a shorter election timeout would take this node for silent.
        """
        factor = max(1.0, election_timeout_s)
        return self._replace(
            connect_timeout_s=self.connect_timeout_s * factor,
            missed_pings_max=math.ceil(self.missed_pings_max * factor),
            handshake_sweeps=math.ceil(self.handshake_sweeps * factor),
        )

    def queues(self, wire: Wire) -> SendQueues:
        return SendQueues(wire, bytes_max=self.queue_bytes_max, count_max=self.queue_count_max)


class LinkStatus(NamedTuple):
    """One peer's link, for ``status``."""

    connected: bool
    client_address: str
    """The peer's last advertised client address, if any."""
    since_ns: int
    """Monotonic nanoseconds at which ``connected`` last changed."""
    dropped: int
    """The number of messages dropped because the peer was disconnected or the send queue was full."""
    queued_bytes: int
    last_error: str


class LinkOwner(Protocol):
    node: LocalNode
    identities: PeerIdentities
    handler: PeerHandler
    tls: NodeTls | None

    def welcomed(self, peer: str, welcome: Welcome, connection: FramedConnection) -> None:
        """Check the peer. Raises :class:`HandshakeRefused`."""

    def handshake_refused(self, peer: str, error: FencepostError) -> None:
        """The peer refused this node's handshake."""

    def link_broke(self, peer: str) -> None:
        """Messages to the peer may have been lost."""

    def dial_refused(self, peer: str) -> None:
        """Nothing listens at the peer's address."""


class DialledConnection(OutgoingConnection):
    """A connection that this node opened to a peer. The peer sends on it too if it cannot dial this node."""

    def __init__(self, link: PeerLink, address: str) -> None:
        hello = link.owner.identities.hello_to(link.peer, address, unexpected=address != link.known[-1])
        super().__init__(hello, link.limits.write_buffer_bytes)
        self._link = link
        self.queues = link.limits.queues(self)

    def received(self, frame_type: int, body: Any) -> None:
        if self.ready.done():
            if frame_type not in MESSAGE_TYPES:
                raise FrameInvalid(f"unexpected {FrameType(frame_type).name} frame on a dialled connection")
            self._link.owner.handler.receive(self._link.peer, body)
            return
        self.handshake(frame_type, body, self._welcomed)
        if frame_type == FrameType.REFUSE:
            self._link.owner.handshake_refused(self._link.peer, error_of(body))

    def _welcomed(self, body: Welcome) -> None:
        self._link.owner.welcomed(self._link.peer, body, self)
        self._link.client_address = body.client_address
        self._link.advertised = body.peer_address

    def drained(self) -> None:
        self.queues.drained()

    def ponged(self, number: int) -> None:
        self.queues.ponged(number)

    def ended(self) -> None:
        super().ended()
        self._link.lost(self)


class PeerLink:
    """Sends to one peer without blocking.

    Dialling starts at once, in ``task``, which the owner must check for errors.
    """

    def __init__(
        self,
        peer: str,
        known: tuple[str, ...],
        owner: LinkOwner,
        limits: PeerLimits,
        now_ns: Callable[[], int],
        randomness: Randomness,
        resolver: Resolver,
    ) -> None:
        self.peer = peer
        self.known = known
        """The addresses to try.

        The last one is the peer's address in the Raft log, or else in the configuration file.
        """
        self.address = known[0]
        """The address of the latest connection, or the first to try."""
        self.advertised = ""
        """The address that the peer advertised on the latest connection."""
        self.hello: Hello | None = None
        """The hello of the latest connection that the peer opened to this node."""
        self.owner = owner
        self.limits = limits
        self.client_address = ""
        self.connection: DialledConnection | None = None
        """Set while connected, after the handshake."""
        self.dropped = 0
        self.last_error = ""
        self._errors: dict[str, str] = {}
        """For each address: why connecting to it has failed since the last successful connection."""
        self._now = now_ns
        self._resolver = resolver
        self._since_ns = now_ns()
        self._backoff = Backoff(randomness, first_s=limits.backoff_first_s, most_s=limits.backoff_most_s)
        self._retry_now = asyncio.Event()
        self.task = asyncio.create_task(self.run(), name=f"fencepost-peer-{peer}")

    def send(self, frame: bytes, *, heartbeat: bool) -> None:
        connection = self.connection
        if connection is None:
            self.dropped += 1
        elif lost := connection.queues.send(frame, heartbeat=heartbeat):
            self.dropped += lost
            self.last_error = f"{lost} messages dropped: {self.peer} does not read"
            self.owner.link_broke(self.peer)

    def send_bulk(self, frame: bytes) -> None:
        """Send a snapshot chunk at low priority."""
        connection = self.connection
        self.dropped += 1 if connection is None else connection.queues.send_bulk(frame)

    def sweep(self) -> None:
        """One ping interval has passed."""
        connection = self.connection
        if connection is None:
            return
        silent = connection.sweep()
        if silent >= self.limits.missed_pings_max:
            connection.abort(f"{silent} pings in a row without an answer")
        elif not connection.full:
            # Ping only if the write buffer has room.
            connection.queues.ping()

    def stop(self, why: str) -> DialledConnection | None:
        """Stop dialling.

        If a connection is still sending its last data, return it: the caller must call its ``sweep``.
        """
        connection, self.connection = self.connection, None
        self.task.cancel()
        if connection is not None:
            self.dropped += connection.queues.clear()
            connection.finish(why)
            _log.info("peer_lost", peer=self.peer, address=self.address, reason=why)
        return connection

    def take_over_from(self, before: PeerLink) -> None:
        """Take over from the link to the peer's previous address."""
        self.client_address = before.client_address
        self.dropped = before.dropped
        self.advertised = before.advertised

    def skip_backoff(self) -> None:
        """Skip the backoff, because the peer is probably reachable now."""
        if self.connection is None:
            self._retry_now.set()

    async def run(self) -> None:
        """Connect and reconnect until cancelled."""
        try:
            while True:
                self._retry_now.clear()
                if (connection := await self._connect()) is not None:
                    connected_ns = self._now()
                    self._backoff.reset()
                    # Cancelling this task must not cancel the future for other waiters.
                    await asyncio.shield(connection.over)
                    self._retry_now.clear()
                    if self._now() - connected_ns > self.limits.backoff_first_s * 1e9:
                        continue  # Redial without backoff, to find out at once whether the peer's process has died.
                with suppress(TimeoutError):
                    async with asyncio.timeout(self._backoff.next_s()):
                        await self._retry_now.wait()
        finally:
            if self.connection is not None:
                self.connection.abort("this node is closing")

    def _candidates(self) -> list[str]:
        found, hello = [self.address, *self.known], self.hello
        # Also try the address that the peer advertises, since the peer may have moved. There is one exception: the peer
        # already advertised that address when this node last reached it at a different address. Then the peer has not
        # moved, but is behind a proxy or NAT, which must not be bypassed.
        if hello is not None and hello.peer_address and (hello.explicit or hello.peer_address != self.advertised):
            found.append(hello.peer_address)
        return list(dict.fromkeys(found))

    async def _connect(self) -> DialledConnection | None:
        """Try each address once."""
        credentials, timeout_s = NodeCredentials(self.owner.tls, self.peer), self.limits.connect_timeout_s
        addresses = self._candidates()
        self._errors = {address: why for address, why in self._errors.items() if address in addresses}
        for address in addresses:
            try:
                # If a membership change gave an invalid address, the peer is treated as being down.
                make = partial(DialledConnection, self, address)
                connection = await dial(address, make, self._resolver, timeout_s, credentials)
                self._connected(connection, address)
                return connection
            except (OSError, FencepostError) as error:
                self._failed(address, error)
                if isinstance(error, ConnectionRefusedError) and address == self.address:
                    self.owner.dial_refused(self.peer)
        return None

    def _connected(self, connection: DialledConnection, address: str) -> None:
        if connection.closed:
            raise TransportError(f"connection lost ({connection.why})")
        self.connection, self.address = connection, address
        self._since_ns = self._now()
        self.last_error = ""
        self._errors.clear()
        _log.info("peer_connected", peer=self.peer, address=self.address)

    def _failed(self, address: str, error: BaseException) -> None:
        text = describe_failure(error)
        if text != self._errors.get(address):
            # Log a repeated failure only once.
            next_step = error.next_step if isinstance(error, FencepostError) else ""
            say = _log.warning if isinstance(error, HandshakeRefused | FrameInvalid) else _log.info
            say("peer_not_reached", peer=self.peer, address=address, reason=text, next_step=next_step)
        self._errors[address] = text
        several = "; ".join(f"{each}: {why}" for each, why in self._errors.items())
        self.last_error = several if len(self._errors) > 1 else text

    def lost(self, connection: DialledConnection) -> None:
        if connection is not self.connection:
            return
        self.connection = None
        self._since_ns = self._now()
        self.dropped += connection.queues.clear()
        self.last_error = f"connection lost ({connection.why})"
        _log.info("peer_lost", peer=self.peer, address=self.address, reason=connection.why)
        self.owner.link_broke(self.peer)

    def status(self) -> LinkStatus:
        connection = self.connection
        return LinkStatus(
            connected=connection is not None,
            client_address=self.client_address,
            since_ns=self._since_ns,
            dropped=self.dropped,
            queued_bytes=0 if connection is None else connection.queues.queued_bytes + connection.waiting_bytes,
            last_error=self.last_error,
        )
