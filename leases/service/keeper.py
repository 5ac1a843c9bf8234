"""The leader's clock for leases: it renews them in memory and proposes their expiry.

A lease can be renewed exactly while it is in the timetable. It leaves the timetable when its expiry is proposed.
Otherwise the leader could confirm a renewal that the pending expiry entry would then undo.
"""

from collections.abc import Sequence
from typing import Any

from ...base.errors import NotLeader
from ...base.measures import Seconds
from ...base.units import MILLISECOND
from ...raft.core.entry import Entry, EntryKind
from ...raft.core.events import RoleChange
from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from ...raft.node.waiters.proposals import ProposalSink
from ..state.codec import Expire, encode
from ..state.machine import Changed, CoordinationMachine
from ..state.protocol import SESSION_BYTES, LeaseStatus
from ..state.state import Lease
from ..state.timetable import Timetable
from .polls import Polls

STEP_NS = 20 * MILLISECOND
EXPIRING_MAX = 1000
"""The most lease expiries that may be uncommitted at a time.

Renewals wait until committed entries are applied, so expiring very many leases at once would delay them.
"""
MARGIN_BOUNDS_S = (0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0)


class LeaseKeeper(LoopObserver):
    def __init__(self, loop: RaftLoop, machine: CoordinationMachine, incarnation: int) -> None:
        self.loop = loop
        self.machine = machine
        self.incarnation = incarnation
        self._token_prefix = f"{incarnation}."
        self.term = 0
        """The term in which this node leads and has applied all entries of earlier terms, otherwise 0."""
        self.sessions: Polls[bytes] = Polls(loop)
        self.watchers: Polls[str] = Polls(loop)
        self.news: dict[bytes, dict[bytes, None]] = {}
        """By session, the leases that have just been granted their scope or told to resign.

        Clients are notified of these leases only so that they renew at once and learn the new status.
        """
        self.requested: dict[bytes, int] = {}
        """For each lease with unanswered requests of this term, the number of those requests.

        These leases do not expire, because their clients cannot renew them before they have the answer.
        """
        self.margins = Seconds(MARGIN_BOUNDS_S)
        self.counts = dict.fromkeys(("requested", "refused", "granted", "woken", "expired"), 0)
        self._deadlines: Timetable[bytes] = Timetable(STEP_NS)
        self._expiries = _Expiries(self.counts)

    def renew(self, key: bytes, now: int, *, measured: bool = True) -> tuple[LeaseStatus, str]:
        """Renew a lease, and return its status and token.

        A majority must have confirmed this leader since the request arrived.
        """
        lease, deadline = self.machine.state.leases.get(key), self._deadlines.get(key)
        if lease is None or deadline is None:
            return LeaseStatus.GONE, ""
        if self.resigning(lease):
            return LeaseStatus.RESIGNED, ""
        if measured:
            self.margins.observe(max(deadline - now, 0) / 1e9)
        self._extend(lease, now)
        return LeaseStatus.HELD if lease.token else LeaseStatus.WAITING, lease.token

    def resigning(self, lease: Lease) -> bool:
        """Whether the lease must end instead of being renewed.

        A lease granted before a restore must always end, because the lost history may have given its scope to another
        holder.
        """
        return lease.resigned or (bool(lease.token) and not lease.token.startswith(self._token_prefix))

    def expires_in_s(self, lease: Lease) -> float | None:
        return max((self._deadlines.get(lease.key) or 0) - self.loop.now(), 0) / 1e9 if self.term else None

    def _extend(self, lease: Lease, now: int) -> None:
        self._deadlines.set(lease.key, now + lease.ttl_ms * MILLISECOND)

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        if not self.term:
            if self.loop.leads_in(entries[-1].term):
                self._take_over(entries[-1].term)
        elif self.machine.last_index >= entries[0].index:
            now = self.loop.now()
            for result in results:
                if type(result) is Changed:
                    self._changed(result, now)

    def _take_over(self, term: int) -> None:
        """Restart every lease's TTL, because a new leader does not know when the previous leader last renewed it."""
        self.term, now = term, self.loop.now()
        for lease in self.machine.state.leases.values():
            self._extend(lease, now)

    def _changed(self, changed: Changed, now: int) -> None:
        created, removed, promoted, resigned = changed.created, changed.removed, changed.promoted, changed.resigned
        if created:
            self._extend(created, now)
            self.counts["granted"] += bool(created.token)
        if removed:
            self._deadlines.discard(removed.key)
            if self.news and (news := self.news.get(session := removed.key[:SESSION_BYTES])):
                news.pop(removed.key, None)
                if not news:
                    del self.news[session]
        if promoted:
            self.counts["granted"] += 1
        if lease := promoted or resigned:
            self.counts["woken"] += 1
            self.news.setdefault(lease.key[:SESSION_BYTES], {})[lease.key] = None
            self.sessions.wake(lease.key[:SESSION_BYTES])
        if self.watchers.count and (lease := created or removed) and lease.token:
            self.watchers.wake(lease.scope)

    def before_turn_ends(self, now: int) -> None:
        expiries = self._expiries
        if (now < self._deadlines.next_ns and not expiries.unsent) or expiries.in_flight:
            return
        if self.loop.raft.transfer is not None:
            return  # The core would refuse to append the expiry entries now.
        leases = self.machine.state.leases
        for key in () if expiries.unsent else self._deadlines.take_due(now, EXPIRING_MAX):
            if key in self.requested and not self.resigning(leases[key]):
                self._extend(leases[key], now)
            else:
                expiries.unsent.append(encode(Expire(self.incarnation, key, leases[key].created, self.term)))
        if data := expiries.unsent:
            expiries.unsent, expiries.in_flight = [], len(data)
            self.loop.propose_internal(EntryKind.COORDINATION, data, expiries, data)

    def role_changed(self, change: RoleChange) -> None:
        if self.term and not self.loop.leads_in(self.term):
            self.stopped()

    def stopped(self) -> None:
        self.term = 0
        self._deadlines = Timetable(STEP_NS)
        self._expiries = _Expiries(self.counts)
        self.news, self.requested = {}, {}
        for polls in (self.sessions, self.watchers):
            polls.fail(NotLeader("this node is no longer the leader"))


class _Expiries(ProposalSink):
    """Tracks the lease expiries proposed in one term. If they never commit, the next leader times the leases anew."""

    def __init__(self, counts: dict[str, int]) -> None:
        self._counts = counts
        self.in_flight = 0
        self.unsent: list[bytes] = []

    def refused(self, keys: Sequence[bytes], code: str, leader: str) -> None:
        self.in_flight -= len(keys)
        self.unsent += keys

    def applied(self, keys: Sequence[bytes], entries: Sequence[Entry], results: Sequence[Any]) -> None:
        self.in_flight -= len(keys)
        self._counts["expired"] += sum(result is not None for result in results)

    def lost(self, keys: Sequence[bytes]) -> None:
        return

    unknown = lost
