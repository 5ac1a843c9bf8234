"""The asyncio client: finds the leader and retries under the same operation id."""

import asyncio
import time
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterable, Sequence
from types import UnionType
from typing import Any
from uuid import UUID

from ..base.errors import ConfigurationError, FencepostError
from ..base.times import Duration, seconds
from ..base.tracing import current_trace
from ..outbox.requests import Answer, Wait
from ..outbox.state.codec import Command, Replace, check_command, encode, with_trace
from ..raft.ports import Clock, Randomness
from ..transport.address import Resolver, ThreadResolver
from ..transport.backoff import SystemRandomness
from ..transport.tls.credentials import Credentials
from .admin import AdminClient
from .bulk import submit_window
from .command import WaitName, check_id, checked_proposal, converted, wait_of
from .engine import Engine
from .link import ClientOptions
from .loops import Engines
from .proposed import Proposed
from .requests import closed_error
from .reroutes import Reroutes
from .routes import Routes
from .search import SWEEP_S
lazy from ..api.proposals.codec import Codec
lazy from . import proposals  # Most programs only submit commands.
lazy from .channel import session_of  # Most programs never use leases.
lazy from .holder import Campaign
lazy from .lease import lease_options
lazy from .settings import resolve

TTL_S = 10.0
"""The default duration of a lease."""


class Client(AdminClient):
    """Submits commands and queries a cluster.

    Tasks on one event loop share a connection to the leader. Each other loop, thread or forked process gets its own.

    ``endpoints`` are client addresses (``host:port``), one or more, of any nodes; the other members are learned from
    them. Without ``endpoints``, the addresses, cluster id and credentials come from where the command line finds them:
    ``FENCEPOST_*`` variables, then ``fencepost.toml``. An empty ``cluster_id`` accepts any cluster. ``credentials``
    turn on TLS and identify the client. Use it as an async context manager::

        async with Client() as client:
            answer = await client.submit(Command("op-1", "ledger", "credit", payload={"cents": 250}))

    Durations are seconds or a ``timedelta``. A connection with pending requests is dropped after four silent intervals
    of ``sweep_s``. With ``unreachable_after_s``, submissions fail once no endpoint has been reachable for that long; by
    default they wait for their timeout, which lets a cluster restart.

    Every request completes within its timeout, which defaults to ``timeout_s``. The ``outcome`` of an error says
    whether the command may have been executed (docs/lifecycle.md).
    """

    _routes = Routes()

    def __init__(
        self,
        endpoints: Sequence[str] | None = None,
        *,
        cluster_id: str = "",
        connect_timeout_s: Duration = 2.0,
        timeout_s: Duration = 30.0,
        clock: Clock | None = None,
        randomness: Randomness | None = None,
        resolver: Resolver | None = None,
        sweep_s: Duration = SWEEP_S,
        unreachable_after_s: Duration | None = None,
        credentials: Credentials | None = None,
    ) -> None:
        if endpoints is None:
            found = resolve({})
            endpoints, cluster_id = found.endpoints, cluster_id or found.cluster_id
            credentials = credentials or found.credentials()
        if isinstance(endpoints, str) or not endpoints:
            raise ConfigurationError("no endpoint given", next_step="--endpoints host:port[,host:port...]")
        self._timeout_s = seconds(timeout_s)
        connect_s, every_s = seconds(connect_timeout_s), seconds(sweep_s)
        unreachable_s = self._unreachable_s = None if unreachable_after_s is None else seconds(unreachable_after_s)
        addresses, routes = list(endpoints), self._routes
        now_ns = time.monotonic_ns if clock is None else clock.monotonic_ns

        def make_engine() -> Engine:
            # Each loop needs its own resolver, and each forked process its own random state.
            random, names = randomness or SystemRandomness(), resolver or ThreadResolver()
            options = ClientOptions(
                cluster_id,
                connect_s,
                now_ns,
                random,
                names,
                every_s,
                unreachable_s,
                credentials or Credentials(),
                routes,
            )
            return Engine(addresses, options)

        self._engines = Engines(make_engine)
        self._clock, self._randomness = clock, randomness

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close all connections. Pending requests fail, with :class:`OutcomeUnknown` if they were already sent."""
        try:
            if "_log_sender" in vars(self):
                await self._log_sender.close_savers(closed_error())
        finally:
            await self._engines.close()

    @property
    def endpoints(self) -> list[str]:
        """The configured addresses, followed by the discovered ones."""
        return [endpoint.address for endpoint in self._engines.latest.endpoints]

    @property
    def reroutes(self) -> Reroutes:
        """The number and duration of the failovers that this client has seen."""
        return self._engines.latest.reroutes

    async def submit(
        self, command: Command, *, wait: Wait | WaitName = Wait.DONE, timeout_s: Duration | None = None
    ) -> Answer:
        """Submit a command and wait until it reaches the stage given by ``wait``, such as ``"committed"``.

        The id may be a ``UUID``. The payload may be a dict, list or dataclass, which is sent as canonical JSON. Retries
        reuse the operation id, so the cluster deduplicates them. A command that was executed and failed does not raise:
        its answer has the ``code`` COMMAND_FAILED.

        Concurrent submissions to one lane run in the order of the calls, also if some have to be retried. If one of
        them times out, it loses its place: those submitted together with it fail too, and those with time left go on.

        Raises :class:`CommandInvalid` or :class:`OperationIdReused` (refused); :class:`NoEndpoint`, :class:`NoLeader`,
        :class:`Busy` or :class:`LeadershipLost` (not executed, safe to retry); or :class:`OutcomeUnknown` (may have
        been executed: resubmit with the same id).
        """
        return await self._start(command, wait, timeout_s)

    def _start(self, command: Command, wait: Wait | WaitName, timeout_s: Duration | None) -> asyncio.Future[Answer]:
        if type(command.operation_id) is not str or type(command.payload) is not bytes:
            command = converted(command)
        check_command(command)
        if trace := current_trace():
            command = with_trace(command, trace)
        limit_s = self._timeout_s if timeout_s is None else seconds(timeout_s)
        lane = (command.resource, command.lane) if command.lane else None
        return self._engines.current().start(int(wait_of(wait)), encode(command), command.operation_id, limit_s, lane)

    def submit_many[C: Command](
        self,
        commands: Iterable[C] | AsyncIterable[C],
        *,
        wait: Wait | WaitName = Wait.DONE,
        window: int = 256,
        timeout_s: Duration | None = None,
    ) -> AsyncIterator[tuple[C, Answer | FencepostError]]:
        """Submit up to ``window`` commands at a time. Yields ``(command, answer or error)`` in completion order.

        ``timeout_s`` applies to each command, and includes its wait for the others in the window. At a slow target,
        choose a smaller ``window`` or ``wait=Wait.COMMITTED``.

        An error does not stop the loop, so leave it if no later command of a lane may run before you have submitted
        the failed one again. Commands in flight may then still be executed.
        """
        return submit_window(lambda command: self._start(command, wait, timeout_s), commands, window=window)

    async def propose[R](
        self,
        data: object,
        *,
        id: str | UUID | None = None,
        result_type: type[R] | UnionType | None = None,
        commands: Codec[Any] | None = None,
        results: Codec[R] | None = None,
        timeout_s: Duration | None = None,
    ) -> Proposed[R]:
        """Pass ``data`` to the cluster's state machine, as :meth:`Node.propose` does, and with the same errors.

        With an ``id`` the proposal is applied once, whether clients or nodes send it, and it is retried across
        failovers. Without one, a lost response raises :class:`OutcomeUnknown` at once. The leader's
        :class:`ProposalRetention` applies. Also raises :class:`NoEndpoint`, and :class:`FieldUnknown` if the machine
        would drop a field.

        The result is decoded as ``result_type``, by default to plain values, such as a dict for a dataclass. If the
        nodes have ``commands`` or ``results`` codecs, pass the same. An encoded proposal may have about 1 MiB.

        A cluster without a state machine takes only bytes without an id, and just appends them to its log.
        """
        proposal = proposals.Proposal(data, check_id(id), result_type, commands, results)
        return await proposals.proposer_of(self._engines.current()).propose(proposal, self._limit_s(timeout_s))

    def _propose(self, data: bytes, operation_id: str, timeout_s: Duration | None) -> asyncio.Future[Answer]:
        """Send an entry that an embedded node has encoded. That node repeats the call if there is an id."""
        limit_s, engine = self._limit_s(timeout_s), self._engines.current()
        return engine.start(int(Wait.DONE), checked_proposal(data), operation_id, limit_s, proposal=True)

    def lead(
        self,
        scope: str,
        *,
        ttl_s: Duration = TTL_S,
        margin_s: Duration | None = None,
        holder: str = "",
        timeout_s: Duration | None = None,
    ) -> Campaign:
        """``async with client.lead(scope) as leader:`` waits in line for ``scope`` and holds it during the body.

        Without a confirmed renewal the lease is lost ``margin_s`` (default: a fifth of ``ttl_s``) before a successor
        can start. The body is then cancelled, and :class:`LeaseLost` is raised once it has ended. ``holder`` is a
        label for operators, by default ``host:pid``. Not reentrant.

        ``timeout_s`` limits the wait; 0 tries once, and None also waits through outages. Raises :class:`ScopeHeld`,
        :class:`NoLeader` or :class:`NoEndpoint` at the timeout, and :class:`Busy` at the limit of leases or waiters.
        """
        options = lease_options(scope, ttl_s, margin_s, holder, timeout_s)
        return Campaign(
            lambda: session_of(self._engines.current(), self._clock, self._randomness), options, self._timeout_s
        )


def use_strict_lanes(client: Client) -> None:
    """Make the client's lanes on this event loop strict (lanes.py). It is for a client that serves one bulk run."""
    client._engines.current().use_strict_lanes()


async def submit_replacement(
    client: Client, command: Command, replace: Replace, wait: Wait, timeout_s: float | None = None
) -> Answer:
    """As :meth:`Client.submit`, for the ``command`` that is encoded in ``replace``."""
    lane = (command.resource, command.lane) if command.lane else None
    engine = client._engines.current()
    return await engine.start(int(wait), encode(replace), command.operation_id, client._limit_s(timeout_s), lane)


def restart_timeouts(client: Client) -> None:
    """Count the timeouts of the client's pending submissions on this event loop from now."""
    client._engines.current().restart_timeouts()


def watch_unsure_replays(client: Client, tell: Callable[[str], None]) -> None:
    """Have ``tell`` called with the id of each submission on this event loop that may be a replay of itself.

    That is a submission which was sent again after a lost answer, and is about to be answered as ``replayed``.
    """
    client._engines.current().on_unsure_replay = tell
