"""Requests, renews and releases all the leases of one client on one event loop.

Grants, renewals and releases each have their own queue with one call in flight, which carries all leases that are due.
Renewals are therefore batched, and never wait for requests for new leases. The clock and the network are passed in, so
that the simulation can run this code.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass, field
from itertools import islice
from typing import Any, Protocol

from ...raft.api.leases import GrantLeases, RenewLeases, Reports, RevokeLeases, WaitForLeases
from ...raft.api.method import R, Request, to_wire
from ...raft.coordination.protocol import BATCH_MAX, WAIT_S, Standing
from ...raft.coordination.timetable import Timetable
from ...raft.core.errors import Busy, FencepostError, NoEndpoint, NoLeader, Outcome
from ...raft.logs import get_logger
from ...raft.ports import Randomness
from ..alarm import Alarm
from ..backoff import Backoff
from .lease import Claim, LeaseState, Terms
from .requests import closed_error

_LOG = get_logger("fencepost.client")

ATTEMPT_S = 3.0
"""An unanswered call is repeated after this long, and sooner for the keep-alive of a short lease."""
RELEASE_NS = 3_000_000_000
"""How long a holder waits for its release. After that, the release continues in the background."""
WITHDRAW_S = 0.5
"""How long a contender that gives up waits to leave the queue, since its process may be about to exit."""
CHECK_NS = 250_000_000
"""The longest sleep while there are leases. The event loop's timers do not count a suspend of the host."""
STEP_NS = 5_000_000

_REASONS: dict[str, str] = {Standing.RESIGNED: "an operator resigned it, or the cluster was restored"}


class LeaderChannel(Protocol):
    cluster_id: str

    async def call(self, method: str, parameters: dict[str, Any]) -> Any:
        """Make one attempt on the presumed leader. Raises :class:`FencepostError`."""


@dataclass(slots=True)
class _Lane:
    send: Callable[[list[Claim]], Awaitable[None]]
    pause_max_s: float
    due: dict[Claim, None] = field(default_factory=dict)
    running: bool = False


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
        self._claims: dict[int, Claim] = {}
        self._held: dict[str, Claim] = {}
        self._warned = False
        self._grants = _Lane(self._grant, 1.0)
        self._keep_alives = _Lane(self._keep_alive, 0.1)
        self._revokes = _Lane(self._revoke, 0.2)
        self._timetable: Timetable[Claim] = Timetable(STEP_NS)
        self._alarm = Alarm(now_ns, self._tick)
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._listening = False

    def request(self, terms: Terms, owner: object = None) -> Claim:
        """Ask for a lease, which is notified once it has a token or is lost. The caller must always release it."""
        if self.closed:
            raise closed_error()
        if owner and terms.timeout_s is None and (held := self._held.get(terms.scope)) and held.owner is owner:
            # Not an error: a pool's thread may have acquired it for another request.
            _LOG.warning("waiting for a scope that the caller holds: scopes are not reentrant", scope=terms.scope)
        self._last_number += 1
        claim = self._claims[self._last_number] = Claim(terms, self._last_number, owner)
        self._enqueue(self._grants, claim)
        return claim

    async def release(self, claim: Claim) -> None:
        """Takes at most ``RELEASE_NS``, and continues in the background if it is cancelled."""
        self._lose(claim, "it was released")
        if self.closed or (claim.refusal is not None and not claim.queued):
            return
        self._start_release(claim)
        await (claim.changed() if claim.token else asyncio.wait([claim.changed()], timeout=WITHDRAW_S))

    def close(self) -> list[asyncio.Task[None]]:
        """Lose all leases. They are not released, because their holders may still be working."""
        self.closed = True
        self._alarm.close()
        for claim in [*self._claims.values(), *self._revokes.due]:
            self._refuse(claim, closed_error())
        for task in self._tasks:
            task.cancel()
        return list(self._tasks)

    async def ask(self, request: Request[R], timeout_s: float = ATTEMPT_S) -> R:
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

    def _enqueue(self, lane: _Lane, claim: Claim) -> None:
        lane.due[claim] = None
        if not lane.running:
            lane.running = True
            self._spawn(self._drain(lane))

    async def _drain(self, lane: _Lane) -> None:
        backoff = Backoff(self.randomness, most_s=lane.pause_max_s)
        since_ns = self.now_ns()
        try:
            while lane.due:
                try:
                    await lane.send(list(islice(lane.due, BATCH_MAX)))
                except FencepostError as error:
                    outage = isinstance(error, NoEndpoint) or self.now_ns() - since_ns >= ATTEMPT_S * 1e9
                    if outage and not self._warned:
                        self._warned = True
                        _LOG.warning("lease call failed, retrying", code=error.code, reason=error.message)
                    self.failure = error
                    await asyncio.sleep(backoff.next_s())
                else:
                    self.failure, self._warned, since_ns = None, False, self.now_ns()
                    backoff.reset()
        finally:
            lane.running = False

    async def _grant(self, claims: list[Claim]) -> None:
        claims = [claim for claim in claims if not claim.lost]
        rows = [(c.number, c.terms.scope, c.terms.ttl_ms, c.terms.holder, c.terms.timeout_s != 0) for c in claims]
        sent_ns = self.now_ns()
        try:
            reply = await self.ask(GrantLeases(self.secret, rows))
        except FencepostError as error:
            if error.outcome is not Outcome.REFUSED:
                raise
            if len(claims) > 1:  # A scope that this client may not lead must not fail the others.
                await self._grant(claims[: len(claims) // 2])
                await self._grant(claims[len(claims) // 2 :])
            elif claims:
                self._refuse(claims[0], error)
            return
        for claim in claims:
            if claim.lost:  # The lease was released during this call, and the release may have overtaken the grant.
                self._start_release(Claim(claim.terms, claim.number, queued=True))
        self._confirm(claims, reply, sent_ns)
        for claim in claims:
            self._grants.due.pop(claim, None)
            if claim.has_news and not claim.lost:
                self._enqueue(self._keep_alives, claim)
        if not self._listening:
            self._listening = True
            self._spawn(self._listen())

    async def _keep_alive(self, claims: list[Claim]) -> None:
        due = self._keep_alives.due
        for claim in claims:
            del due[claim]  # Remove it before the call, so that a change during the call triggers another renewal.
        timeout_s = min(min(claim.terms.usable_ns for claim in claims) / 3e9, ATTEMPT_S)
        sent_ns = self.now_ns()
        try:
            reply = await self.ask(RenewLeases(self.secret, [(c.number, c.token) for c in claims]), timeout_s)
        except FencepostError as error:
            for claim in claims:
                if error.outcome is Outcome.REFUSED and not claim.token and not claim.lost:
                    self._refuse(claim, error)
            self._keep_alives.due = {claim: None for claim in claims if not claim.lost} | due
            raise
        self._confirm(claims, reply, sent_ns)

    async def _revoke(self, claims: list[Claim]) -> None:
        try:
            await self.ask(RevokeLeases(self.secret, [claim.number for claim in claims]))
        except FencepostError as error:
            if error.outcome is not Outcome.REFUSED:
                raise
        for claim in claims:
            self._released(claim)

    async def _listen(self) -> None:
        """Long-poll the leader, and renew a lease as soon as it changes instead of at its next regular renewal."""
        backoff = Backoff(self.randomness)
        try:
            while self._claims:
                try:
                    numbers = (await self.ask(WaitForLeases(self.secret), WAIT_S + ATTEMPT_S)).leases
                    backoff.reset()
                except FencepostError:
                    await asyncio.sleep(backoff.next_s())
                    # A change may have been missed, so renew all leases, including held ones. The cluster may have been
                    # restored from a backup that lacks a lease, and could grant its scope to another client.
                    numbers = [claim.number for claim in self._claims.values() if claim.queued]
                for number in numbers:
                    if (claim := self._claims.get(number)) and claim.queued:
                        self._enqueue(self._keep_alives, claim)
                    elif claim:
                        claim.has_news = True  # Renewing now could overtake the reply to its request.
        finally:
            self._listening = False

    # -- the state of leases ------------------------------------------------------------------------

    def _confirm(self, claims: list[Claim], reply: Reports, sent_ns: int) -> None:
        now = self.now_ns()
        reports = {report[0]: report for report in reply.leases}
        for claim in claims:
            if claim.number not in self._claims:
                continue
            report = reports.get(claim.number)
            if claim.token and claim.state(now) is LeaseState.LOST:
                self._lose(claim, claim.lost)
            elif report is None:
                self._renewed(claim, sent_ns)
            else:
                self._reported(claim, report, sent_ns, now)

    def _reported(self, claim: Claim, report: Any, sent_ns: int, now: int) -> None:
        _, standing, token, checkpoint = report
        if standing == Standing.FULL:
            self._refuse(claim, Busy(token, next_step="fencepost scope list"))
        elif standing not in (Standing.HELD, Standing.WAITING) or claim.token not in ("", token):
            self._lose(claim, _REASONS.get(standing, "its lease has expired"))
        else:
            self._renewed(claim, sent_ns)
            # A grant that arrives late is not used until a renewal has confirmed it.
            if token and not claim.token and now < claim.jeopardy_ns:
                claim.token, claim.checkpoint = token, checkpoint
                self._held[claim.terms.scope] = claim
                claim.notify()

    def _renewed(self, claim: Claim, sent_ns: int) -> None:
        claim.queued = True
        claim.renewed_ns = sent_ns
        interval_ns = claim.terms.usable_ns // 3
        due_ns = sent_ns + interval_ns
        # Round the time down, so that several leases are renewed in one call.
        self._schedule(claim, due_ns - due_ns % (interval_ns // 8))
        if claim.token:
            claim.notify()

    def _refuse(self, claim: Claim, error: FencepostError) -> None:
        claim.refusal = error
        self._lose(claim, error.message)

    def _lose(self, claim: Claim, reason: str) -> None:
        claim.lost = claim.lost or reason
        if self._claims.pop(claim.number, None) is not None:
            self._timetable.discard(claim)
            self._grants.due.pop(claim, None)
            self._keep_alives.due.pop(claim, None)
            if self._held.get(claim.terms.scope) is claim:
                del self._held[claim.terms.scope]
            if claim.on_lost is not None:
                claim.on_lost()
        claim.notify()

    def _start_release(self, claim: Claim) -> None:
        self._enqueue(self._revokes, claim)
        self._schedule(claim, self.now_ns() + RELEASE_NS)

    def _released(self, claim: Claim) -> None:
        self._revokes.due.pop(claim, None)
        self._timetable.discard(claim)
        claim.notify()

    def _schedule(self, claim: Claim, at_ns: int) -> None:
        self._timetable.set(claim, at_ns)
        if at_ns < self._alarm.at_ns:
            self._set_alarm()

    def _set_alarm(self) -> None:
        self._alarm.set(min(self._timetable.next_ns, self.now_ns() + CHECK_NS))

    def _tick(self) -> None:
        now = self.now_ns()
        for claim in self._timetable.take_due(now, BATCH_MAX):
            if claim in self._revokes.due:
                claim.notify()
                if not claim.queued:  # Otherwise attempts during an outage would accumulate without limit.
                    self._released(claim)
            elif claim.token and claim.state(now) is LeaseState.LOST:
                self._lose(claim, claim.lost)
            else:
                self._enqueue(self._keep_alives, claim)
                if claim.token:
                    self._timetable.set(claim, claim.deadline_ns)
        if self._claims or self._revokes.due:
            self._set_alarm()
