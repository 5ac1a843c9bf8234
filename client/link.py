"""A client's connection to a node, and the state of each endpoint."""

import asyncio
from collections.abc import Callable
from typing import Any, NamedTuple, Protocol

from ..base.errors import Busy, CommandInvalid, FrameInvalid, HandshakeRefused, TransportError
from ..outbox.requests import Answer
from ..raft.ports import Randomness
from ..transport.address import Resolver, describe_failure, parse_address
from ..transport.backoff import Backoff
from ..transport.dialling import OutgoingConnection, dial
from ..transport.tls.credentials import Credentials
from ..transport.wire.codec import FrameType, Welcome, encode_call, error_of
from ..transport.wire.framing import BODY_BYTES_MAX
from ..transport.wire.handshake import hello_of_client
from .routes import Routes

_ANSWER = int(FrameType.ANSWER)

UNSENT_BYTES_MAX = 4 * 1024 * 1024
"""While the write buffer holds more bytes than this, further requests stay in the client's queue."""


class ClientOptions(NamedTuple):
    """The arguments of :class:`~.api.Client` that its internal components need."""

    cluster_id: str
    connect_timeout_s: float
    now_ns: Callable[[], int]
    randomness: Randomness
    resolver: Resolver
    sweep_s: float
    unreachable_after_s: float | None
    credentials: Credentials = Credentials()
    routes: Routes = Routes()


class LinkLost(TransportError):
    """The connection ended during a call. The client handles this error internally, so users never see it."""

    code = "CONNECTION_LOST"


class LinkOwner(Protocol):
    """Receives the answers and events of links."""

    def answered(self, link: ClientLink, answers: list[Answer]) -> None: ...

    def link_lost(self, link: ClientLink) -> None: ...

    def may_send(self) -> None:
        """A link or the leader has changed: try to send what is waiting."""

    def welcomed(self, link: ClientLink, welcome: Welcome) -> None:
        """Check the node that was reached. Raises :class:`HandshakeRefused`."""


class ClientLink(OutgoingConnection):
    """One connection to one node. Usable once ``ready`` has a result."""

    def __init__(self, endpoint: Endpoint, owner: LinkOwner, cluster_id: str) -> None:
        super().__init__(hello_of_client(cluster_id), UNSENT_BYTES_MAX)
        self.endpoint = endpoint
        self._owner = owner
        self.cluster_id = cluster_id
        self.outstanding = 0
        """The number of unanswered requests and calls. A silent link is treated as broken only while this is not 0."""
        self.calls: dict[int, asyncio.Future[Any]] = {}
        self.incarnation = 0
        self.to_follower = False
        """The node last said that it is not the leader."""
        self.names_own_address = False
        """Whether the node last named another node as the leader, but with the address that this link has dialled."""
        self.leader_term = 0
        """The term in which the node last reported being the leader; 0 if it last reported another role."""

    def received(self, frame_type: int, body: Any) -> None:
        if not self.ready.done():
            self.handshake(frame_type, body, self._welcomed)
        elif frame_type == _ANSWER:
            self._owner.answered(self, body)
        elif frame_type in (FrameType.REPLY, FrameType.REPLY_ERROR):
            self._replied(frame_type, body)
        else:
            raise FrameInvalid(f"unexpected {FrameType(frame_type).name} frame")

    def _welcomed(self, welcome: Welcome) -> None:
        self._owner.welcomed(self, welcome)
        self.cluster_id = welcome.cluster_id
        self.endpoint.node_id = welcome.node_id

    def _replied(self, frame_type: int, body: Any) -> None:
        future = self.calls.pop(body.request_id, None)
        self.outstanding -= 1
        if future is None or future.done():
            return
        if frame_type == FrameType.REPLY:
            future.set_result(body.body)
        else:
            future.set_exception(error_of(body.error))

    def call(self, request_id: int, method: str, parameters: dict[str, Any]) -> asyncio.Future[Any]:
        """The future yields the reply, or raises the node's error or :class:`LinkLost`."""
        try:
            frame = encode_call(request_id, method, parameters)
        except OverflowError:
            raise CommandInvalid(f"a parameter of {method} is an integer that does not fit into 64 bits") from None
        if len(frame) > BODY_BYTES_MAX:
            raise CommandInvalid(f"a {method} call of {len(frame)} bytes; the limit is {BODY_BYTES_MAX} bytes")
        future: asyncio.Future[Any] = self._loop.create_future()
        self.calls[request_id] = future
        self.outstanding += 1
        self.write(frame)
        return future

    def drained(self) -> None:
        self._owner.may_send()

    def ended(self) -> None:
        super().ended()
        calls, self.calls = self.calls, {}
        for future in calls.values():
            if not future.done():
                future.set_exception(LinkLost(f"{self.endpoint.address}: {self.why}"))
        self._owner.link_lost(self)


class Endpoint:
    """One address of the cluster, with its link and last known state."""

    def __init__(self, address: str, options: ClientOptions, *, listed: bool) -> None:
        parse_address(address)
        self.address = address
        self.listed = listed
        """Whether the user configured this address. If not, the client learned the address from a node."""
        self.link: ClientLink | None = None
        self.last_status = "not tried"
        """The last response or failure, as shown in the ``tried`` list of an error."""
        self.failure: BaseException | None = None
        self.refusal: HandshakeRefused | None = None
        self.busy: Busy | None = None
        """Set if the node refused the last connection for lack of capacity."""
        self.failures = 0
        self.node_id = ""
        self.not_before_ns = 0
        """Until this time, the client does not reconnect to this endpoint, even if another node names it as leader."""
        self.attempt_since_ns = 0
        self.probed_term: object = None
        """The Raft term that the node reported when the client last asked for its status."""
        self.backoff = Backoff(options.randomness)
        self._attempt: asyncio.Task[ClientLink] | None = None
        self._options = options
        self.cluster_id = options.cluster_id

    @property
    def connecting(self) -> bool:
        return self._attempt is not None

    def line(self) -> str:
        """This endpoint's line in the ``tried`` list of an error."""
        return f"{self.address}  {self.last_status}"

    def connect(
        self, owner: LinkOwner, finished: Callable[[Endpoint, BaseException | None], None]
    ) -> asyncio.Task[ClientLink]:
        """Start a connection attempt, or return the running one. ``finished`` is called before any waiter resumes."""
        if self._attempt is not None:
            return self._attempt
        options = self._options
        dialling = dial(
            self.address,
            lambda: ClientLink(self, owner, self.cluster_id),
            options.resolver,
            options.connect_timeout_s,
            options.credentials,
        )
        attempt = asyncio.create_task(dialling, name=f"fencepost-connect-{self.address}")
        self._attempt = attempt
        self.attempt_since_ns = options.now_ns()

        def done(task: asyncio.Task[ClientLink]) -> None:
            self._attempt = None
            error = TransportError("the client was closed") if task.cancelled() else task.exception()
            if error is None and task.result().closed:
                error = TransportError(f"connection lost ({task.result().why})")
            if error is None:
                self.link = task.result()
                self.backoff.reset()
                self.not_before_ns = 0
                self.failure = self.refusal = self.busy = None
                self.last_status = "up"
            finished(self, error)

        attempt.add_done_callback(done)
        return attempt

    def failed(self, error: BaseException) -> None:
        self.probed_term = None
        self.failure, self.failures = error, self.failures + 1
        self.busy = error if isinstance(error, Busy) else None
        self.refusal = error if isinstance(error, HandshakeRefused) else None
        self.last_status = ("refused: " if self.refusal else "") + describe_failure(error)
        self.not_before_ns = self._options.now_ns() + int(self.backoff.next_s() * 1e9)

    def abort(self) -> list[asyncio.Future[Any]]:
        """Abort the link and any connection attempt. The returned futures complete even if the node is unresponsive."""
        ending: list[asyncio.Future[Any]] = []
        if self._attempt is not None:
            self._attempt.cancel()
            ending.append(self._attempt)
        if self.link is not None:
            link, self.link = self.link, None
            link.abort("the client was closed")
            ending.append(link.over)
        return ending
