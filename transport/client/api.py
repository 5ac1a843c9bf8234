"""The asyncio client: finds the leader and retries under the same operation id."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import AsyncIterable, AsyncIterator, Iterable, Sequence
from typing import IO, Any
from uuid import UUID

from ...raft import values
from ...raft.api.commands import CancelCommand, CommandRequest, DiscardCommand, RedriveCommand, ResolveCommand
from ...raft.api.method import TIMEOUT_MAX_S, R, Request, Timed, to_wire
from ...raft.core.errors import CommandInvalid, ConfigurationError, FencepostError
from ...raft.outbox.codec import PAYLOAD_BYTES_MAX, Command, check_command, encode
from ...raft.ports import Answer, Clock, Randomness, Wait
from ..address import Resolver, ThreadResolver
from ..backoff import SystemRandomness
from ..tls.credentials import Credentials
from .backup import Backup, save_from_cluster
from .bulk import submit_window
from .calls import Call, call_each
from .channel import session_of
from .claim import TTL_S, terms_of
from .engine import Engine
from .holder import Campaign
from .link import ClientOptions
from .loops import Engines
from .reroutes import Reroutes
from .search import SWEEP_S


class Client:
    """Submits commands and queries a cluster.

    Tasks on one event loop share a connection to the leader. Each other loop, thread or forked process gets its own.

    ``endpoints`` are client addresses (``host:port``), one or more, of any nodes; the other members
    are learned from them. An empty ``cluster_id`` accepts any cluster. Times are in seconds. A connection with
    pending requests is dropped after four silent intervals of ``sweep_s``. With ``unreachable_after_s``, submissions
    fail once no endpoint has been reachable for that long; by default they wait for their timeout, which lets a
    cluster restart. ``credentials`` turn on TLS and identify the client. Use it as an async context manager::

        async with Client(["127.0.0.1:7101", "127.0.0.1:7102"]) as client:
            answer = await client.submit(Command("op-1", "ledger", "credit", "", b"{}"))

    Every request completes within its timeout, which defaults to ``timeout_s``. The ``outcome`` of an error says
    whether the command may have been executed (docs/lifecycle.md).
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        cluster_id: str = "",
        connect_timeout_s: float = 2.0,
        timeout_s: float = 30.0,
        clock: Clock | None = None,
        randomness: Randomness | None = None,
        resolver: Resolver | None = None,
        sweep_s: float = SWEEP_S,
        unreachable_after_s: float | None = None,
        credentials: Credentials | None = None,
    ) -> None:
        if isinstance(endpoints, str) or not endpoints:
            raise ConfigurationError("no endpoint given", next_step="--endpoints host:port[,host:port...]")
        self._timeout_s = timeout_s
        addresses = list(endpoints)
        now_ns = time.monotonic_ns if clock is None else clock.monotonic_ns

        def make_engine() -> Engine:
            # Each loop needs its own resolver, and each forked process its own random state.
            random, names = randomness or SystemRandomness(), resolver or ThreadResolver()
            options = ClientOptions(
                cluster_id,
                connect_timeout_s,
                now_ns,
                random,
                names,
                sweep_s,
                unreachable_after_s,
                credentials or Credentials(),
            )
            return Engine(addresses, options)

        engines = self._engines = Engines(make_engine)
        self._session = lambda: session_of(engines.current(), clock, randomness)

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close all connections. Pending requests fail, with :class:`OutcomeUnknown` if they were already sent."""
        await self._engines.close()

    @property
    def endpoints(self) -> list[str]:
        """The configured addresses, followed by the discovered ones."""
        return [endpoint.address for endpoint in self._engines.latest.endpoints]

    @property
    def reroutes(self) -> Reroutes:
        """The number and duration of the failovers that this client has seen."""
        return self._engines.latest.reroutes

    async def submit(self, command: Command, *, wait: Wait = Wait.DONE, timeout_s: float | None = None) -> Answer:
        """Submit a command and wait until it reaches the stage given by ``wait``.

        The id may be a ``UUID``. The payload may be a dict, list or dataclass, which is sent as canonical JSON. Retries
        reuse the operation id, so the cluster deduplicates them. A command that was executed and failed does not raise:
        its answer has the ``code`` COMMAND_FAILED.

        Raises :class:`CommandInvalid` or :class:`OperationIdReused` (refused); :class:`NoEndpoint`, :class:`NoLeader`,
        :class:`Busy` or :class:`LeadershipLost` (not executed, safe to retry); or :class:`OutcomeUnknown` (may have
        been executed: resubmit with the same id).
        """
        return await self._start(command, wait, timeout_s)

    def _start(self, command: Command, wait: Wait, timeout_s: float | None) -> asyncio.Future[Answer]:
        if type(command.operation_id) is not str or type(command.payload) is not bytes:
            command = _converted(command)
        check_command(command)
        limit_s = self._timeout_s if timeout_s is None else timeout_s
        return self._engines.current().start(int(wait), encode(command), command.operation_id, limit_s)

    def submit_many(
        self,
        commands: Iterable[Command] | AsyncIterable[Command],
        *,
        wait: Wait = Wait.DONE,
        window: int = 256,
        timeout_s: float | None = None,
    ) -> AsyncIterator[tuple[Command, Answer | FencepostError]]:
        """Submit up to ``window`` commands at a time. Yields ``(command, answer or error)`` in completion order.

        An error does not stop the other commands. ``timeout_s`` applies to each command. If you leave the loop early,
        commands in flight may still be executed.
        """
        return submit_window(lambda command: self._start(command, wait, timeout_s), commands, window=window)

    async def propose(self, data: bytes, *, timeout_s: float | None = None) -> Answer:
        """Append ``data`` to the log, for the application's own state machine.

        Proposals have no id and cannot be deduplicated. They are retried only if definitely not executed; otherwise
        :class:`OutcomeUnknown` is raised at once. More than 1 MiB raises :class:`CommandInvalid` before sending.
        """
        limit_s = self._timeout_s if timeout_s is None else timeout_s
        return await self._engines.current().start(int(Wait.DONE), _checked_proposal(data), "", limit_s)

    def lead(
        self,
        scope: str,
        *,
        ttl_s: float = TTL_S,
        margin_s: float | None = None,
        holder: str = "",
        timeout_s: float | None = None,
    ) -> Campaign:
        """``async with client.lead(scope) as leader:`` waits in line for ``scope`` and holds it during the body.

        Without a confirmed renewal the lease is lost ``margin_s`` (default: a fifth of ``ttl_s``) before a successor
        can start. The body is then cancelled, and :class:`LeaseLost` is raised once it has ended. ``holder`` is a
        label for operators, by default ``host:pid``. Not reentrant.

        ``timeout_s`` limits the wait; 0 tries once, and None also waits through outages. Raises :class:`ScopeHeld`,
        :class:`NoLeader` or :class:`NoEndpoint` at the timeout, and :class:`Busy` at the limit of leases or waiters.
        """
        return Campaign(self._session, terms_of(scope, ttl_s, margin_s, holder, timeout_s), self._timeout_s)

    async def cancel(
        self, operation_id: str | UUID, *, note: str = "", timeout_s: float | None = None
    ) -> dict[str, Any]:
        """Cancel a command. If ``definite`` in the answer is false, an attempt may be running, and the command is
        cancelled only if that attempt turns out not to have been applied.

        Raises :class:`NotFound`, :class:`WrongState` (it has ended, or is in doubt), :class:`NoLeader` or
        :class:`NoEndpoint` (nothing was done), :class:`OutcomeUnknown`.
        """
        return await self._decide(CancelCommand(id_text(operation_id), note), timeout_s)

    async def redrive(
        self, operation_id: str | UUID, *, note: str = "", not_applied: bool = False, timeout_s: float | None = None
    ) -> dict[str, Any]:
        """Retry a dead letter under its id, at the end of its lane. ``not_applied`` asserts that no earlier attempt
        took effect. If the resource reports it as applied, ``did`` is ``resolved``. Raises what :meth:`cancel` does."""
        return await self._decide(RedriveCommand(id_text(operation_id), note, not_applied), timeout_s)

    async def resolve(
        self, operation_id: str | UUID, outcome: str, *, note: str, result: str = "", timeout_s: float | None = None
    ) -> dict[str, Any]:
        """Record the outcome (``done`` or ``failed``) of a command in doubt. ``note`` says who checked and where;
        ``result`` is JSON. A dead letter can be ``done`` too. Raises what :meth:`cancel` does."""
        return await self._decide(
            ResolveCommand(id_text(operation_id), note, finding=outcome, result=result), timeout_s
        )

    async def discard(
        self, operation_id: str | UUID, *, note: str = "", timeout_s: float | None = None
    ) -> dict[str, Any]:
        """Discard a dead letter permanently. Raises what :meth:`cancel` does."""
        return await self._decide(DiscardCommand(id_text(operation_id), note), timeout_s)

    async def _decide(self, request: CommandRequest, timeout_s: float | None) -> dict[str, Any]:
        body: dict[str, Any] = to_wire(await self.ask(request, timeout_s=timeout_s))
        return body

    async def ask(
        self, request: Request[R], *, endpoint: str | None = None, leader: bool = True, timeout_s: float | None = None
    ) -> R:
        """Send a request of ``fencepost.raft.api`` and return its typed reply: from ``endpoint`` if given, from the
        leader, or with ``leader=False`` from the first node that answers. Raises what :meth:`call` does."""
        limit_s, rule = self._timeout_s if timeout_s is None else timeout_s, request.rule()
        parameters = to_wire(request)
        if isinstance(request, Timed) and not request.timeout_s:
            # The node gives up a little earlier, so that its reason for a timeout arrives here.
            parameters["timeout_s"] = min(0.9 * limit_s, TIMEOUT_MAX_S)
        call = Call(self._engines.current(), rule.name, parameters, limit_s, rule.idempotent, rule.writes)
        return request.parse_reply(await call.send(endpoint, leader))

    async def ask_all(
        self, request: Request[R], *, timeout_s: float | None = None, discover: bool = False
    ) -> dict[str, R | FencepostError]:
        """As :meth:`call_all`, with a typed request and typed replies."""
        bodies = await self.call_all(request.method.name, to_wire(request), timeout_s=timeout_s, discover=discover)
        return {
            at: body if isinstance(body, FencepostError) else request.parse_reply(body) for at, body in bodies.items()
        }

    async def backup(
        self,
        path: str | os.PathLike[str] | IO[bytes],
        *,
        overwrite: bool = False,
        endpoint: str | None = None,
        timeout_s: float | None = None,
    ) -> Backup:
        """Save the cluster's state, as ``fencepost snapshot save`` does, to a path or an open binary file.

        The backup holds everything that was acknowledged before the call. It comes from the leader, or from the node
        at ``endpoint``. A file appears only once it is complete. ``timeout_s`` applies to each mebibyte.

        Raises :class:`StorageError` if it cannot be written, or with the code SNAPSHOT_EXISTS if the file exists and
        ``overwrite`` is not set; also :class:`NoLeader`, :class:`NoEndpoint` or :class:`Busy`.
        """
        limit_s = self._timeout_s if timeout_s is None else timeout_s
        return await save_from_cluster(self._engines.current(), endpoint, path, overwrite, limit_s)

    async def call(
        self,
        method: str,
        parameters: dict[str, Any],
        *,
        endpoint: str | None = None,
        leader: bool = False,
        timeout_s: float | None = None,
        idempotent: bool = True,
    ) -> Any:
        """Call ``method`` and return the reply: on ``endpoint`` if given, on the leader if ``leader``, otherwise on the
        first node that answers.

        Raises the node's error, :class:`NoEndpoint` or :class:`NoLeader`. A call that is not ``idempotent`` raises
        :class:`OutcomeUnknown` if it was sent and not answered.
        """
        limit_s = self._timeout_s if timeout_s is None else timeout_s
        call = Call(self._engines.current(), method, parameters, limit_s, idempotent, writes=not idempotent)
        return await call.send(endpoint, leader)

    async def call_all(
        self, method: str, parameters: dict[str, Any], *, timeout_s: float | None = None, discover: bool = False
    ) -> dict[str, Any | FencepostError]:
        """Call ``method`` on all configured endpoints concurrently. Returns each reply or error by address.

        With ``discover``, the replies of the other cluster members are included.
        """
        limit_s = self._timeout_s if timeout_s is None else timeout_s
        return await call_each(self._engines.current(), method, parameters, limit_s, discover)


def id_text(operation_id: object) -> str:
    """An operation id as a string. Raises :class:`CommandInvalid` for anything but a string or a UUID."""
    if isinstance(operation_id, UUID):
        return str(operation_id)
    if not isinstance(operation_id, str):
        raise CommandInvalid(f"an operation id is a string or a UUID, not {type(operation_id).__name__}")
    return str.__str__(operation_id)  # The plain value of a subclass, such as an enum member.


def _checked_proposal(data: object) -> bytes:
    """Raises :class:`CommandInvalid` for data that would spoil the frame it shares with other requests."""
    if type(data) is not bytes:
        if not isinstance(data, bytes | bytearray | memoryview):
            raise CommandInvalid(f"a proposal is bytes, not {type(data).__name__}")
        data = bytes(data)  # The length of a memoryview counts items, not bytes.
    if len(data) > PAYLOAD_BYTES_MAX:
        raise CommandInvalid(
            f"a proposal of {len(data)} bytes; the limit is {PAYLOAD_BYTES_MAX} bytes",
            next_step="store the bulk elsewhere and propose a reference to it",
        )
    return data


def _converted(command: Command) -> Command:
    payload: object = command.payload
    if isinstance(payload, str):
        raise CommandInvalid("the payload is a string", next_step="pass JSON text as bytes, or pass a dict")
    try:
        data = bytes(payload) if isinstance(payload, bytes | bytearray | memoryview) else values.encode(payload)
    except values.InvalidValue as error:
        raise CommandInvalid(f"payload: {error}") from error
    return command._replace(operation_id=id_text(command.operation_id), payload=data)
