"""Executes API requests on this node, or on the leader under the caller's own identity.

This node's access gate checks every request first. The leader authorizes and audits a forwarded request again.
"""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, cast

from msgspec.structs import replace

from ...api.local_connection import LocalConnection
from ...api.method import TIMEOUT_MAX_S, TIMEOUT_S, Query, Request, Timed
from ...api.records import is_stale
from ...base.errors import (
    Busy,
    FencepostError,
    NoEndpoint,
    NoLeader,
    NotLeader,
    Outcome,
    OutcomeUnknown,
    TransportError,
)
from ...base.principal import Certificate, Principal
from ...client.api import Client
from ...client.log.sending import Sender
from ...client.uncertainty import after_unknown
from ...outbox.requests import Answer, AnswerStatus, RequestHandler, Wait
from ...outbox.state.codec import Command, encode
from ...outbox.state.command_state import CommandState
from ...raft.reports import Consistency
from ...transport.wire.codec import ErrorBody, error_of
from ..config.configured_node import ConfiguredNode
from .followers import Followers
from .gathering import Gathering
from .pacing import Pacer
from .watching import Watchers

REQUESTS_MAX = 288
"""The most concurrent API requests. It is below the port's connection limit, so health probes can still connect."""
READ_TIMEOUT_S = 5.0
PEER_TIMEOUT_S = 0.8
"""How long a request for the status of all members waits for each other node."""
_IDLE_CLIENTS_MAX = 32
_SENDERS_MAX = 256
_CROWD = 16
_GATHER_S = 0.002
"""With ``_CROWD`` or more requests in progress, submissions are collected for this long and sent together."""


class Backend:
    """The state that one node's requests share. Used on the node's loop."""

    def __init__(self, node: ConfiguredNode) -> None:
        self.node = node
        self.parsing, self.parsing_large, self.reading = Pacer(0.5), Pacer(0.25), Pacer(0.25)
        # Linearizable reads execute later, all in one loop iteration, so a Pacer cannot time them. Limit their number.
        self.confirmed_reads = asyncio.Semaphore(4)
        self.batch_windows = asyncio.Semaphore(16)
        self.in_flight: dict[str, tuple[Session, Command]] = {}
        self.watchers = Watchers(node.changes)
        self.followers = Followers(node)
        self.appends = Gathering()
        self.requests = 0
        self.responses: Counter[int] = Counter()
        self._crowded = False
        self.frames: dict[object, _Frame] = {}
        self._clients: dict[Principal, Client] = {}
        self._users: Counter[Principal] = Counter()
        self._senders: dict[tuple[Principal, str], Sender] = {}

    @property
    def full(self) -> bool:
        return self.requests - len(self.followers) > REQUESTS_MAX

    def responding(self, status: int) -> list[tuple[bytes, bytes]]:
        """Count a response, and return the headers that every response has."""
        self.responses[status] += 1
        raft = self.node.raft
        return [
            (b"x-fencepost-node", raft.node_id.encode()),
            (b"x-fencepost-index", b"%d" % self.node.applier.last_applied),
            (b"x-fencepost-term", b"%d" % raft.current_term),
            (b"x-fencepost-leader", b"" if self.node.loop.stopped else raft.leader.encode()),
            (b"cache-control", b"no-store"),
        ]

    def send_soon(self) -> None:
        """Send the queued submissions. Under load, first wait briefly for more, since each log write is costly."""
        self.node.loop.event_loop.call_later(_GATHER_S if self._crowded else 0, self._send)

    def _send(self) -> None:
        frames, self.frames = self.frames, {}
        self._crowded = self.requests >= _CROWD
        for frame in frames.values():
            frame.send()

    @asynccontextmanager
    async def client(self, session: Session) -> AsyncIterator[Client]:
        """A client that reaches the other nodes with the HTTP caller's identity."""
        self.node.require_running()
        node, principal = self.node, session.principal
        if (client := self._clients.pop(principal, None)) is None:
            client = node.client(token=session.token, on_behalf_of=session.certificate)
        self._clients[principal] = client
        self._users[principal] += 1
        try:
            yield client
        finally:
            self._users[principal] -= 1
            if not self._users[principal]:
                del self._users[principal]
            if len(self._clients) - len(self._users) > _IDLE_CLIENTS_MAX:
                await self._clients.pop(next(each for each in self._clients if each not in self._users)).close()

    def sender(self, session: Session) -> Sender:
        """Sends a caller's requests to the log. Its appends share proposals, from any number of HTTP connections."""
        key = session.principal, session.host
        sender = self._senders.pop(key) if key in self._senders else Sender(session.ask_of_log, TIMEOUT_S)
        self._senders[key] = sender
        if len(self._senders) > _SENDERS_MAX:
            del self._senders[next(iter(self._senders))]  # It still finishes the appends that it has.
        return sender

    async def close(self) -> None:
        while self._clients:
            await self._clients.popitem()[1].close()


class _Frame:
    """A batch of one caller's submissions, from any number of HTTP connections, with one deadline."""

    def __init__(self, session: Session, wait: Wait, timeout_s: float) -> None:
        node = session.backend.node
        self._loop = node.loop.event_loop
        self._connection = LocalConnection(session.handler, self._loop)
        self._wait = wait
        self.commands: list[bytes] = []
        self.waiting: dict[int, Callable[[Answer | str], None]] = {}
        self.deadline = self._loop.time() + timeout_s
        self._late = f"it was not {wait.name.lower()} within {timeout_s:g} s"
        self._watch = partial(node.gate.watch, session.principal)
        self._sent = self._abandoned = False

    def send(self) -> None:
        self._timer = self._loop.call_at(self.deadline, self._give_up, self._late)
        self._unwatch = self._watch(partial(self._give_up, "the credential was revoked meanwhile"))
        for number, data in enumerate(self.commands):
            self._connection.submit(data, self._wait).add_done_callback(partial(self._answered, number))
        self._connection.flush()
        self._sent = True
        self._end_if_done()

    def _answered(self, number: int, answer: asyncio.Future[Answer]) -> None:
        if answer.exception() is None:  # An exception means that this frame closed the connection, so nobody waits.
            self._deliver(number, answer.result())

    def abandon(self, number: int, why: str = "the client has disconnected") -> None:
        self._abandoned = True
        self._deliver(number, why)

    def _give_up(self, why: str) -> None:
        for number in list(self.waiting):
            self.abandon(number, why)

    def _deliver(self, number: int, answer: Answer | str) -> None:
        if answered := self.waiting.pop(number, None):
            answered(answer)
        self._end_if_done()

    def _end_if_done(self) -> None:
        if self._sent and not self.waiting:
            self._timer.cancel()
            self._unwatch()
            if self._abandoned:
                self._connection.close(TransportError("nobody waits for the answer"))


@dataclass(slots=True)
class Session:
    """One caller's access to the cluster."""

    backend: Backend
    principal: Principal
    handler: RequestHandler = field(compare=False)
    host: str = field(compare=False)
    token: str = field(repr=False)
    certificate: Certificate | None

    async def submit(self, command: Command, wait: Wait, timeout_s: float, turn: asyncio.Lock | None = None) -> Answer:
        """Submit a command, here or through the leader. Raises what :meth:`Client.submit` raises.

        Commands of one lane that are submitted together share a ``turn``, so that they are forwarded in order. A later
        one that this node turns away at once could otherwise overtake an earlier one that it loses afterwards.
        """
        first: asyncio.Future[Answer | str] = asyncio.Future()
        deadline, abandon = self.start(command, wait, timeout_s, partial(_set_unless_cancelled, first))
        try:
            async with turn or nullcontext():
                answer = await first
            return await self.settle(command, wait, deadline, answer)
        except asyncio.CancelledError:
            abandon()
            raise

    def start(
        self, command: Command, wait: Wait, timeout_s: float, answered: Callable[[Answer | str], None]
    ) -> tuple[float, Callable[[], None]]:
        """Submit a command to this node. ``answered`` is later called with the answer, or with the reason for none.

        Returns the deadline, and a function that stops waiting.
        """
        frames, key = self.backend.frames, (self.principal, self.host, wait, timeout_s)
        if (frame := frames.get(key)) is None:
            if not frames:
                self.backend.send_soon()
            frame = frames[key] = _Frame(self, wait, timeout_s)
        number = len(frame.commands)
        frame.commands.append(encode(command))
        frame.waiting[number] = answered
        return frame.deadline, partial(frame.abandon, number)

    async def settle(self, command: Command, wait: Wait, deadline: float, answer: Answer | str) -> Answer:
        """Return or raise this node's answer if it is final. Otherwise forward the command to the leader."""
        loop = self.backend.node.loop.event_loop
        if isinstance(answer, str):
            raise _unknown(command, answer)
        if answer.status == AnswerStatus.DONE:
            return answer
        if answer.status == AnswerStatus.REFUSED:
            raise error_of(ErrorBody(answer.code, answer.detail, Outcome.REFUSED))
        if answer.state == CommandState.IN_DOUBT:
            raise _unknown(command, answer.detail)
        try:
            if (left_s := deadline - loop.time()) <= 0.001:
                raise Busy(f"it was not accepted in time: {answer.detail or answer.code}", next_step="retry")
            async with self.backend.client(self) as client:
                return await client.submit(command, wait=wait, timeout_s=left_s)
        except FencepostError as error:
            unknown = _unknown(command, answer.detail) if answer.status == AnswerStatus.UNKNOWN else None
            raise after_unknown(unknown, error)  # noqa: B904 - the result is ``error`` or is caused by it

    def _here(self, request: Request[Any]) -> asyncio.Future[Any]:
        self.backend.node.require_running()
        return LocalConnection(self.handler, self.backend.node.loop.event_loop).call(request)

    async def ask[R](self, request: Request[R]) -> R:
        """This node's reply, or the leader's if this node cannot give one."""
        if request.method.consistency is not None:
            return await self._read(cast("Query[R]", request))
        with suppress(NotLeader):
            return request.parse_reply(await self._here(request))
        async with self.backend.client(self) as client:
            return await client.ask(request, timeout_s=TIMEOUT_S + 1)

    async def ask_of_log[R](self, request: Timed[R], timeout_s: float) -> R:
        """Make one try of a request, here or else on the leader."""
        try:
            return request.parse_reply(await self._here(replace(request, timeout_s=min(timeout_s, TIMEOUT_MAX_S))))
        except NotLeader:
            if is_stale(request) and not self.backend.node.raft.leader:
                raise
        async with self.backend.client(self) as client:
            return await client.ask(request, timeout_s=timeout_s)

    async def _read[R](self, query: Query[R]) -> R:
        backend, stale = self.backend, (query.consistency or query.method.consistency) is Consistency.STALE
        try:
            async with asyncio.timeout(READ_TIMEOUT_S), nullcontext() if stale else backend.confirmed_reads:
                try:
                    return query.parse_reply(await (await backend.reading.run(lambda: self._here(query))))
                except NotLeader:
                    if stale and not backend.node.raft.leader:
                        raise
                async with backend.client(self) as client:
                    return await client.ask(query)
        except TimeoutError:
            if backend.node.raft.leader:
                raise Busy(f"the read was not served within {READ_TIMEOUT_S:g} s", next_step="retry") from None
            raise NoLeader("no leader confirmed the read", next_step="retry, or use ?consistency=stale") from None

    async def prefer_leader[R](self, query: Query[R], own: R) -> R:
        """Ask the leader a query that this node has already answered with ``own``. Returns ``own`` if that fails."""
        node = self.backend.node
        if node.raft.leader != node.identity.node_id:
            with suppress(FencepostError):
                async with self.backend.client(self) as client:
                    return await client.ask(query, timeout_s=PEER_TIMEOUT_S)
        return own

    async def read_all[R](self, query: Query[R]) -> tuple[R, dict[str, R | FencepostError]]:
        """This node's reply, and the reply or error of each other member."""
        own, node = await self._read(query), self.backend.node
        peers = [each for each in node.raft.configuration.members if each != node.identity.node_id]

        async def ask(peer: str) -> R | FencepostError:
            if not (address := node.routes.to_node(peer, node.transport.client_address(peer))):
                return NoEndpoint(f"{node.identity.node_id} has not reached it yet")
            if address == node.routes.own:
                return NoEndpoint(f"its release answers only at {address}, which here is {node.identity.node_id}")
            try:
                return await client.ask(query, endpoint=address, timeout_s=PEER_TIMEOUT_S)
            except FencepostError as error:
                return error

        async with self.backend.client(self) as client:
            return own, dict(zip(peers, await asyncio.gather(*map(ask, peers)), strict=True))


def _set_unless_cancelled(future: asyncio.Future[Answer | str], answer: Answer | str) -> None:
    if not future.done():
        future.set_result(answer)


def _unknown(command: Command, why: str) -> OutcomeUnknown:
    return OutcomeUnknown(
        f"operation {command.operation_id} may have been executed: {why}",
        next_step="GET /v1/commands/{id} shows its state; retry only with the same id",
    )
