"""Requests, renews and releases all the leases of one client on one event loop.

Grants, renewals and releases each have their own queue with one call in flight, which carries all leases that are due.
Renewals are therefore batched, and never wait for requests for new leases. The clock and the network are passed in, so
that the simulation can run this code.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Protocol

from ..api.leases import GrantLeases, RenewLeases, Reports, RevokeLeases, WaitForLeases
from ..api.method import Request, to_wire
from ..base.errors import Busy, FencepostError, NoEndpoint, NoLeader, Outcome
from ..base.logs import get_logger
from ..leases.state.protocol import BATCH_MAX, WAIT_S, LeaseStatus
from ..leases.state.timetable import Timetable
from ..raft.ports import Randomness
from ..transport.alarm import Alarm
from ..transport.backoff import Backoff
from .lease import Lease, LeaseOptions, LeaseState
from .requests import closed_error

_LOG = get_logger("fencepost.client")

ATTEMPT_S = 3.0
"""An unanswered call is first repeated after this long. The renewal of a short lease is repeated sooner."""
ATTEMPT_MAX_S = 24.0
RELEASE_NS = 3_000_000_000
"""How long a holder waits for the leader to confirm a release. After that, the release continues in the background."""
WITHDRAW_S = 0.5
"""How long a caller that stops waiting for a scope waits to be removed from the scope's queue.

The removal cannot be left to the background, because the process may be about to exit.
"""
CHECK_NS = 250_000_000
"""The longest sleep between checks of the leases. Event loop timers stop while the host is suspended."""
STEP_NS = 5_000_000

_REASONS: dict[str, str] = {LeaseStatus.RESIGNED: "an operator resigned it, or the cluster was restored"}


def next_timeout_s(timeout_s: float, error: FencepostError) -> float:
    """How long to wait for the next attempt at a call that appends to the log, after one that ended in ``error``.

    With a fixed timeout, no attempt would succeed once a commit takes longer than that, and the attempts themselves
    could keep commits so slow. A silent node does not cost the longer wait, because the channel drops its connection.
    """
    return min(2 * timeout_s, ATTEMPT_MAX_S) if isinstance(error.__cause__, TimeoutError) else ATTEMPT_S


class LeaderChannel(Protocol):
    cluster_id: str

    async def call(self, method: str, parameters: dict[str, Any]) -> Any:
        """Make one attempt on the presumed leader. Raises :class:`FencepostError`."""


@dataclass(slots=True)
class _CallQueue:
    send: Callable[[list[Lease]], Awaitable[None]]
    pause_max_s: float
    due: dict[Lease, None] = field(default_factory=dict)
    running: bool = False
    timeout_s: float = ATTEMPT_S


class Session:
    def __init__(
        self, channel: LeaderChannel, secret: bytes, now_ns: Callable[[], int], randomness: Randomness
    ) -> None:
        self.channel = channel
        self.now_ns = now_ns
        self.randomness = randomness
        self.closed = False
        self.failure: FencepostError | None = None
        """Why the latest call failed, if it did."""
        self.secret = secret
        self._last_number = 0
        self._leases: dict[int, Lease] = {}
        self._held: dict[str, Lease] = {}
        self._warned = False
        self._grants = _CallQueue(self._grant, 1.0)
        self._keep_alives = _CallQueue(self._keep_alive, 0.1)
        self._revokes = _CallQueue(self._revoke, 0.2)
        self._timetable: Timetable[Lease] = Timetable(STEP_NS)
        self._alarm = Alarm(now_ns, self._tick)
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._listening = False

    def request(self, options: LeaseOptions, owner: object = None) -> Lease:
        """Ask for a lease.

        The returned object signals when it is granted or lost. The caller must always release it.
        """
        if self.closed:
            raise closed_error()
        if owner and options.timeout_s is None and (held := self._held.get(options.scope)) and held.owner is owner:
            # Only warn: in a thread pool, the same thread may have acquired the scope for another request.
            _LOG.warning(
                "scope_already_held", reason="scopes are not reentrant, so this may wait forever", scope=options.scope
            )
        self._last_number += 1
        lease = self._leases[self._last_number] = Lease(options, self._last_number, owner)
        self._enqueue(self._grants, lease)
        return lease

    async def release(self, lease: Lease) -> None:
        """Release a lease, waiting at most ``RELEASE_NS``. If the caller is cancelled, the release still continues."""
        self._lose(lease, "it was released")
        if self.closed or (lease.refusal is not None and not lease.queued):
            return
        self._start_release(lease)
        await (lease.changed() if lease.token else asyncio.wait([lease.changed()], timeout=WITHDRAW_S))

    def close(self) -> list[asyncio.Task[None]]:
        """Treat all leases as lost. They are not released, because their holders may still be working."""
        self.closed = True
        self._alarm.close()
        for lease in [*self._leases.values(), *self._revokes.due]:
            self._refuse(lease, closed_error())
        for task in self._tasks:
            task.cancel()
        return list(self._tasks)

    async def ask[R](self, request: Request[R], timeout_s: float = ATTEMPT_S) -> R:
        try:
            async with asyncio.timeout(timeout_s):
                return request.parse_reply(await self.channel.call(request.method.name, to_wire(request)))
        except TimeoutError as error:
            raise NoLeader(f"no leader answered within {timeout_s:.2g} s", next_step="fencepost status") from error

    # -- call queues --------------------------------------------------------------------------------

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work, name="fencepost-leases")
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)

    def _enqueue(self, queue: _CallQueue, lease: Lease) -> None:
        queue.due[lease] = None
        if not queue.running:
            queue.running = True
            self._spawn(self._drain(queue))

    async def _drain(self, queue: _CallQueue) -> None:
        backoff = Backoff(self.randomness, most_s=queue.pause_max_s)
        since_ns = self.now_ns()
        try:
            while queue.due:
                try:
                    await queue.send(list(islice(queue.due, BATCH_MAX)))
                except FencepostError as error:
                    outage = isinstance(error, NoEndpoint) or self.now_ns() - since_ns >= ATTEMPT_S * 1e9
                    if outage and not self._warned:
                        self._warned = True
                        _LOG.warning("lease_call_retrying", code=error.code, reason=error.message)
                    self.failure, queue.timeout_s = error, next_timeout_s(queue.timeout_s, error)
                    await asyncio.sleep(backoff.next_s())
                else:
                    self.failure, self._warned, since_ns = None, False, self.now_ns()
                    queue.timeout_s = ATTEMPT_S
                    backoff.reset()
        finally:
            queue.running = False

    async def _grant(self, leases: list[Lease]) -> None:
        leases = [lease for lease in leases if not lease.lost]
        rows = [
            (each.number, each.options.scope, each.options.ttl_ms, each.options.holder, each.options.timeout_s != 0)
            for each in leases
        ]
        sent_ns = self.now_ns()
        try:
            reply = await self.ask(GrantLeases(self.secret, rows), self._grants.timeout_s)
        except FencepostError as error:
            if error.outcome is not Outcome.REFUSED:
                raise
            if len(leases) > 1:  # One forbidden scope fails the whole batch, so retry each half separately.
                await self._grant(leases[: len(leases) // 2])
                await self._grant(leases[len(leases) // 2 :])
            elif leases:
                self._refuse(leases[0], error)
            return
        for lease in leases:
            # The lease was released during this call. The leader may have seen the release before the grant, so release
            # again.
            if lease.lost:
                self._start_release(Lease(lease.options, lease.number, queued=True))
        self._confirm(leases, reply, sent_ns)
        for lease in leases:
            self._grants.due.pop(lease, None)
            if lease.has_news and not lease.lost:
                self._enqueue(self._keep_alives, lease)
        if not self._listening:
            self._listening = True
            self._spawn(self._listen())

    async def _keep_alive(self, leases: list[Lease]) -> None:
        due = self._keep_alives.due
        for lease in leases:
            # Remove the lease before the call, so that a change during the call schedules another renewal.
            del due[lease]
        timeout_s = min(min(lease.options.usable_ns for lease in leases) / 3e9, ATTEMPT_S)
        sent_ns = self.now_ns()
        try:
            reply = await self.ask(RenewLeases(self.secret, [(each.number, each.token) for each in leases]), timeout_s)
        except FencepostError as error:
            for lease in leases:
                if error.outcome is Outcome.REFUSED and not lease.token and not lease.lost:
                    self._refuse(lease, error)
            self._keep_alives.due = {lease: None for lease in leases if not lease.lost} | due
            raise
        self._confirm(leases, reply, sent_ns)

    async def _revoke(self, leases: list[Lease]) -> None:
        try:
            await self.ask(RevokeLeases(self.secret, [lease.number for lease in leases]), self._revokes.timeout_s)
        except FencepostError as error:
            if error.outcome is not Outcome.REFUSED:
                raise
        for lease in leases:
            self._released(lease)

    async def _listen(self) -> None:
        """Long-poll the leader, and renew a lease as soon as it changes instead of at its next regular renewal."""
        backoff = Backoff(self.randomness)
        try:
            while self._leases:
                try:
                    numbers = (await self.ask(WaitForLeases(self.secret), WAIT_S + ATTEMPT_S)).leases
                    backoff.reset()
                except FencepostError:
                    await asyncio.sleep(backoff.next_s())
                    # A change may have been missed, so renew all leases, including held ones. The cluster may have been
                    # restored from a backup that lacks a lease, and could grant its scope to another client.
                    numbers = [lease.number for lease in self._leases.values() if lease.queued]
                for number in numbers:
                    if (lease := self._leases.get(number)) and lease.queued:
                        self._enqueue(self._keep_alives, lease)
                    elif lease:
                        lease.has_news = True  # The request for this lease is still unanswered, so renew it later.
        finally:
            self._listening = False

    # -- the state of leases ------------------------------------------------------------------------

    def _confirm(self, leases: list[Lease], reply: Reports, sent_ns: int) -> None:
        now = self.now_ns()
        reports = {report[0]: report for report in reply.leases}
        for lease in leases:
            if lease.number not in self._leases:
                continue
            report = reports.get(lease.number)
            if lease.token and lease.state(now) is LeaseState.LOST:
                self._lose(lease, lease.lost)
            elif report is None:
                self._renewed(lease, sent_ns)
            else:
                self._reported(lease, report, sent_ns, now)

    def _reported(self, lease: Lease, report: Any, sent_ns: int, now: int) -> None:
        _, standing, token, checkpoint = report
        if standing == LeaseStatus.FULL:
            self._refuse(lease, Busy(token, next_step="fencepost scope list"))
        elif standing not in (LeaseStatus.HELD, LeaseStatus.WAITING) or lease.token not in ("", token):
            self._lose(lease, _REASONS.get(standing, "its lease has expired"))
        else:
            self._renewed(lease, sent_ns)
            # A grant that arrives late is not used until a renewal has confirmed it.
            if token and not lease.token and now < lease.jeopardy_ns:
                lease.token, lease.checkpoint = token, checkpoint
                self._held[lease.options.scope] = lease
                lease.notify()

    def _renewed(self, lease: Lease, sent_ns: int) -> None:
        lease.queued = True
        lease.renewed_ns = sent_ns
        interval_ns = lease.options.usable_ns // 3
        due_ns = sent_ns + interval_ns
        # Round the time down, so that several leases are renewed in one call.
        self._schedule(lease, due_ns - due_ns % (interval_ns // 8))
        if lease.token:
            lease.notify()

    def _refuse(self, lease: Lease, error: FencepostError) -> None:
        lease.refusal = error
        self._lose(lease, error.message)

    def _lose(self, lease: Lease, reason: str) -> None:
        lease.lost = lease.lost or reason
        if self._leases.pop(lease.number, None) is not None:
            self._timetable.discard(lease)
            self._grants.due.pop(lease, None)
            self._keep_alives.due.pop(lease, None)
            if self._held.get(lease.options.scope) is lease:
                del self._held[lease.options.scope]
            if lease.on_lost is not None:
                lease.on_lost()
        lease.notify()

    def _start_release(self, lease: Lease) -> None:
        self._enqueue(self._revokes, lease)
        self._schedule(lease, self.now_ns() + RELEASE_NS)

    def _released(self, lease: Lease) -> None:
        self._revokes.due.pop(lease, None)
        self._timetable.discard(lease)
        lease.notify()

    def _schedule(self, lease: Lease, at_ns: int) -> None:
        self._timetable.set(lease, at_ns)
        if at_ns < self._alarm.at_ns:
            self._set_alarm()

    def _set_alarm(self) -> None:
        self._alarm.set(min(self._timetable.next_ns, self.now_ns() + CHECK_NS))

    def _tick(self) -> None:
        now = self.now_ns()
        for lease in self._timetable.take_due(now, BATCH_MAX):
            if lease in self._revokes.due:
                lease.notify()
                if not lease.queued:  # Stop releasing an unconfirmed lease, or these pile up in an outage.
                    self._released(lease)
            elif lease.token and lease.state(now) is LeaseState.LOST:
                self._lose(lease, lease.lost)
            else:
                self._enqueue(self._keep_alives, lease)
                if lease.token:
                    self._timetable.set(lease, lease.deadline_ns)
        if self._leases or self._revokes.due:
            self._set_alarm()
