"""A ledger small enough to rewrite with every batch, for stores that replace a whole document.

It keeps the fence, the latest commands with their results, and each lane's position. The ``floor`` is the highest log
position whose record was dropped. A command at or below it may already have been applied, so it is put in doubt and
never treated as new.
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import msgspec

from ....base.token import FencingToken
from ....outbox.resource import Attempt, AttemptOutcome, QueryResult
from ..outcomes import Known
from .decisions import Decisions, Position
from .query import answer
from .records import StoredFence, check_fence, check_release

CLAIMS_KEPT = 100
REFUSALS_KEPT = 100

Apply = Callable[[Attempt], AttemptOutcome]
"""Applies one effect, and leaves no trace unless it succeeds."""


class Record(NamedTuple):
    """An applied command. Numbers that may exceed 2^53 are strings, because many JSON readers would round them."""

    accepted: int
    operation_id: str
    digest: bytes
    effect: str
    lane: str
    index: str  # type: ignore[assignment]  # shadows tuple.index, which is unused
    incarnation: str
    term: str
    holder: str
    attempt: int
    result: bytes
    applied_ns: str


class _Claim(NamedTuple):
    incarnation: str
    term: str
    holder: str
    accepted_before: int
    claimed_ns: str


class _Refusal(NamedTuple):
    incarnation: str
    term: str
    holder: str
    stored_incarnation: str
    stored_term: str
    stored_holder: str
    operations: list[str]
    reason: str
    refused_ns: str


class _Stored(msgspec.Struct, forbid_unknown_fields=True):
    cluster: str = ""
    incarnation: str = "0"
    term: str = "0"
    holder: str = ""
    accepted: int = 0
    floor: tuple[str, str] = ("0", "0")
    lanes: dict[str, tuple[str, str]] = {}
    operations: list[Record] = []
    claims: list[_Claim] = []
    refusals: list[_Refusal] = []
    claims_forgotten: int = 0


class BoundedLedger:
    """A ledger that remembers only the latest ``kept`` commands. ``kept`` must be at least the size of a batch."""

    def __init__(self, resource: str, kept: int, stored: Any = None) -> None:
        """Load the ledger from ``stored``, a result of :meth:`to_builtins`. Raises :class:`msgspec.ValidationError`."""
        self._resource = resource
        self._kept = kept
        self.changed = False
        self._stored = _Stored() if stored is None else msgspec.convert(stored, _Stored)
        self._lanes = {lane: _position(place) for lane, place in self._stored.lanes.items()}
        self._floor = _position(self._stored.floor)
        self._known = {each.operation_id: each for each in self._stored.operations}

    def to_builtins(self) -> Any:
        """The ledger as JSON values, with bytes in base64."""
        stored = self._stored
        stored.operations = list(self._known.values())
        stored.lanes = {lane: (str(place[0]), str(place[1])) for lane, place in self._lanes.items()}
        stored.floor = (str(self._floor[0]), str(self._floor[1]))
        return msgspec.to_builtins(stored)

    # -- the fence -----------------------------------------------------------------------------------

    @property
    def fence(self) -> StoredFence | None:
        stored = self._stored
        if not stored.cluster:
            return None
        token = FencingToken(int(stored.incarnation), int(stored.term))
        return StoredFence(self._resource, stored.cluster, token, stored.holder)

    def pass_fence(self, cluster: str, token: FencingToken, holder: str, now_ns: int) -> StoredFence | None:
        """Check ``token`` against the fence and raise the fence to it.

        Returns the previous fence. Raises :class:`FenceError` if the token is refused.
        """
        before = self.fence
        if not check_fence(self._resource, before, cluster, token, holder):
            return before
        self.changed = True
        stored = self._stored
        stored.cluster, stored.holder = cluster, holder
        stored.incarnation, stored.term = str(token.incarnation), str(token.term)
        stored.claims.append(_Claim(stored.incarnation, stored.term, holder, stored.accepted, str(now_ns)))
        surplus = max(0, len(stored.claims) - CLAIMS_KEPT)
        stored.claims_forgotten += surplus
        del stored.claims[:surplus]
        return before

    def release(self, cluster: str, token: FencingToken, holder: str, owner: str, now_ns: int) -> bool:
        """Replace the ledger of ``owner`` with an empty one of ``cluster``; see :func:`.ledger.check_release`."""
        if not check_release(self._resource, self.fence, cluster, owner):
            return False
        self._stored, self._lanes, self._floor, self._known = _Stored(), {}, (0, 0), {}
        self.pass_fence(cluster, token, holder, now_ns)
        return True

    def refuse(self, token: FencingToken, holder: str, operations: list[str], code: str, now_ns: int) -> list[Any]:
        """Record that the fence refused ``token``, and return the recorded row. Without a fence, return no row."""
        if self.fence is None:
            return []
        stored = self._stored
        row = [*map(str, token), holder, stored.incarnation, stored.term, stored.holder, operations, code, str(now_ns)]
        stored.refusals = [*stored.refusals, _Refusal._make(row)][-REFUSALS_KEPT:]
        self.changed = True
        return row

    # -- operations ------------------------------------------------------------------------------------

    def execute(
        self, token: FencingToken, holder: str, attempts: Sequence[Attempt], apply: Apply, now_ns: int
    ) -> list[AttemptOutcome]:
        """Deduplicate, apply and record the attempts in order."""
        batch = Decisions(attempts, token.incarnation)
        batch.known, batch.reached, batch.floor = self._known_of(attempts), self._lanes, self._floor
        for position, attempt in enumerate(attempts):
            if batch.is_due(position):
                batch.decide(position, apply(attempt))
        for attempt, result in batch.applied:
            self._record(token, holder, attempt, result, now_ns)
        self._forget()
        return batch.outcomes

    def _known_of(self, attempts: Sequence[Attempt]) -> dict[str, Known]:
        records = (self._known.get(attempt.operation_id) for attempt in attempts)
        return {each.operation_id: Known(each.digest, each.result) for each in records if each}

    def find(self, attempt: Attempt, claimed: FencingToken) -> QueryResult:
        """Answer whether the command was applied. The caller must have checked that the fence is still ``claimed``."""
        return answer(attempt, self._known_of([attempt]).get(attempt.operation_id), claimed, self._floor)

    def _record(self, token: FencingToken, holder: str, attempt: Attempt, result: bytes, now_ns: int) -> None:
        self._stored.accepted += 1
        self._known[attempt.operation_id] = Record(
            self._stored.accepted,
            attempt.operation_id,
            attempt.digest,
            attempt.effect,
            attempt.lane,
            str(attempt.index),
            str(token.incarnation),
            str(token.term),
            holder,
            attempt.number,
            result,
            str(now_ns),
        )
        self.changed = True

    def _forget(self) -> None:
        """Drop the oldest records, and raise the floor: the log position up to which records are forgotten."""
        surplus = len(self._known) - self._kept
        if surplus <= 0:
            return
        for record in sorted(self._known.values(), key=_position_of)[:surplus]:
            del self._known[record.operation_id]
            self._floor = max(self._floor, _position_of(record))
        # Lanes whose last command is at or below the floor need no entry, because the floor applies to every lane.
        self._lanes = {lane: place for lane, place in self._lanes.items() if place > self._floor}


def _position(stored: tuple[str, str]) -> Position:
    return (int(stored[0]), int(stored[1]))


def _position_of(record: Record) -> Position:
    return (int(record.incarnation), int(record.index))
