"""A deterministic in-memory resource. It follows the real resources' rules, and records everything it does."""

from collections.abc import Awaitable, Callable, Mapping, Sequence

from ...base.errors import FenceError, Outcome, ResourceUnavailable
from ...base.token import FencingToken
from ...outbox.handlers import Permanent, Retryable
from ...outbox.resource import Attempt, AttemptOutcome, AttemptStatus, Fence, Guarantee, QueryResult
from ...resources.common.ledger.query import UNKNOWN, answer, still_holds
from ...resources.common.ledger.records import AcceptedOperation, ClaimRecord, Ledger, Refusal, StoredFence, check_fence
from ...resources.common.outcomes import Known, failed, replay, superseded, unknown_effect

Effect = Callable[[Attempt], bytes]
"""Applies one attempt and returns its result (JSON). May raise ``Permanent`` or ``Retryable``."""


def _one_row(_: Attempt) -> bytes:
    return b'{"rows":1}'


class MemoryStore:
    """The database that all nodes share. ``down`` makes each call raise :class:`ResourceUnavailable`."""

    def __init__(self) -> None:
        self.fences: dict[str, StoredFence] = {}
        self.claims: list[ClaimRecord] = []
        self.operations: list[AcceptedOperation] = []
        self.refusals: list[Refusal] = []
        self.effects: list[tuple[str, str]] = []
        """(resource, operation id) of every executed effect."""
        self.first: dict[tuple[str, str], AcceptedOperation] = {}
        self.lanes: dict[tuple[str, str], tuple[int, int]] = {}
        self.down = False

    def ledger(self) -> Ledger:
        """The fence and the records of applied commands, as ``audit.read_ledger`` returns them for a real resource."""
        return Ledger(sorted(self.fences.values()), list(self.claims), list(self.operations), list(self.refusals))


class FakeResource:
    """A resource that keeps its data in a :class:`MemoryStore`. Implements ``Resource``. A keyed resource
    does not check the fence, and a naked resource does not deduplicate either.

    ``gate`` is awaited just before a batch is applied, so that a test can delay the batch as a paused leader would.
    """

    kind = "memory"
    dedupes_by_position = False
    refusal_is_definite = True

    def __init__(
        self,
        name: str = "ledger",
        effects: Mapping[str, Effect] | Sequence[str] = ("credit",),
        *,
        store: MemoryStore | None = None,
        cluster_id: str = "cluster",
        guarantee: Guarantee = Guarantee.FENCED,
        batch_limit: int = 512,
        concurrency: int = 1,
        gate: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self.name = name
        self.guarantee = guarantee
        self.batch_limit = batch_limit
        self.concurrency = concurrency
        self.store = store or MemoryStore()
        self.gate = gate
        self._effects = dict(effects) if isinstance(effects, Mapping) else dict.fromkeys(effects, _one_row)
        self.effects = frozenset(self._effects)
        self._cluster_id = cluster_id
        self._claimed: Fence | None = None
        self.broken: dict[str, float] = {}
        """The effects and lanes whose attempts all fail, each with its ``Retry-After`` in seconds."""
        self.lacking: set[str] = set()
        """The effects for which the resource is not ready. Their commands wait, and spend no attempts."""

    async def open(self) -> None:
        pass

    async def close(self) -> None:
        pass

    @property
    def absence_is_final(self) -> bool:
        return self.guarantee is Guarantee.FENCED

    async def query(self, attempt: Attempt) -> QueryResult:
        """Whether a command was applied. The store records every effect, so it can answer even for a naked resource."""
        self._reach()
        if self.guarantee is Guarantee.FENCED and (claimed := self._claimed) is not None:
            still_holds(self.name, self.store.fences.get(self.name), self._cluster_id, *claimed)
        elif self.guarantee is Guarantee.FENCED:
            return UNKNOWN
        first = self._record_of(attempt)
        return answer(attempt, None if first is None else Known(first.digest, first.result), FencingToken(0, 0))

    async def fence(self) -> Fence | None:
        self._reach()
        stored = self.store.fences.get(self.name)
        return None if stored is None else Fence(stored.token, stored.holder)

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        self._reach()
        stored = self.store.fences.get(self.name)
        self._pass_fence(token, holder, [])
        self._claimed = Fence(token, holder)
        return None if stored is None else Fence(stored.token, stored.holder)

    async def forget(self, token: FencingToken, holder: str, below: int, limit: int) -> bool:
        """Prune deduplication records. The audit trail stays for tests to inspect."""
        self._reach()
        self._pass_fence(token, holder, [])
        first, incarnation = self.store.first, token.incarnation
        old = [
            key
            for key, each in first.items()
            if key[0] == self.name and each.token.incarnation == incarnation and each.log_index < below
        ]
        for key in old[:limit]:
            del first[key]
        return len(old) > limit

    async def execute(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        if len(attempts) > self.batch_limit:
            raise AssertionError(f"{len(attempts)} attempts for a batch limit of {self.batch_limit}")
        if self.gate is not None:
            await self.gate()
        # No await below: the rest is atomic.
        self._reach()
        self._pass_fence(token, holder, [attempt.operation_id for attempt in attempts])
        outcomes: list[AttemptOutcome] = []
        blocked: set[str] = set()
        for attempt in attempts:
            if attempt.lane and attempt.lane in blocked:
                outcomes.append(AttemptOutcome(AttemptStatus.NOT_ATTEMPTED, b"", "", False))
                continue
            outcome = self._apply(token, holder, attempt)
            outcomes.append(outcome)
            if outcome.status is not AttemptStatus.SUCCEEDED:
                blocked.add(attempt.lane)
        return outcomes

    # -- the atomic step ---------------------------------------------------------------------------

    def _reach(self) -> None:
        if self.store.down:
            raise ResourceUnavailable(f"resource {self.name!r} is down", outcome=Outcome.RETRY)

    def _pass_fence(self, token: FencingToken, holder: str, operations: list[str]) -> None:
        if self.guarantee is not Guarantee.FENCED:
            return
        store = self.store
        stored = store.fences.get(self.name)
        try:
            rises = check_fence(self.name, stored, self._cluster_id, token, holder)
        except FenceError as error:
            if stored is not None and stored.cluster == self._cluster_id:
                store.refusals.append(
                    Refusal(
                        len(store.refusals) + 1,
                        self.name,
                        0,
                        token,
                        holder,
                        stored.token,
                        stored.holder,
                        operations,
                        error.code,
                    )
                )
            raise
        if rises:
            store.fences[self.name] = StoredFence(self.name, self._cluster_id, token, holder)
            store.claims.append(ClaimRecord(len(store.claims) + 1, self.name, token, holder, len(store.operations), 0))

    def _run(self, effect: Effect, attempt: Attempt) -> bytes:
        for name in (attempt.effect, attempt.lane):
            if name in self.broken:
                raise Retryable("503", after_s=self.broken[name])
        return effect(attempt)

    def would_apply(self, attempt: Attempt) -> bool:
        """Whether the attempt's effect would succeed. The effect is called, so it must be a pure function."""
        try:
            self._run(self._effects[attempt.effect], attempt)
        except Permanent, Retryable:
            return False
        return True

    def _record_of(self, attempt: Attempt) -> AcceptedOperation | None:
        """The record under the attempt's id. That of an earlier use is dropped."""
        first, key, reuse = self.store.first, (self.name, attempt.operation_id), attempt._reuse
        if (
            reuse
            and key in first
            and (reuse.since, 0) <= (first[key].token.incarnation, first[key].log_index) < reuse[1:]
        ):
            del first[key]
        return first.get(key)

    def _apply(self, token: FencingToken, holder: str, attempt: Attempt) -> AttemptOutcome:
        store = self.store
        known = self._record_of(attempt)
        if known is not None and self.guarantee is not Guarantee.NAKED:
            return replay(attempt, Known(known.digest, known.result))
        place = (token.incarnation, attempt.index)
        mark = store.lanes.get((self.name, attempt.lane)) if attempt.lane else None
        if mark is not None and place <= mark and self.guarantee is Guarantee.FENCED:
            return superseded(attempt, mark[1])
        effect = self._effects.get(attempt.effect)
        if effect is None or attempt.effect in self.lacking:
            return unknown_effect(attempt)
        try:
            result = self._run(effect, attempt)
        except Permanent as error:
            return failed(error.message, final=error.final)
        except Retryable as error:
            return AttemptOutcome(AttemptStatus.RETRY, b"", error.message, False, int(error.after_s * 1e9))
        accepted = AcceptedOperation(
            len(store.operations) + 1,
            self.name,
            attempt.operation_id,
            attempt.effect,
            attempt.lane,
            attempt.index,
            token,
            holder,
            attempt.number,
            attempt.digest,
            result,
            0,
        )
        store.operations.append(accepted)
        store.effects.append((self.name, attempt.operation_id))
        store.first.setdefault((self.name, attempt.operation_id), accepted)
        if attempt.lane:
            store.lanes[self.name, attempt.lane] = place
        return AttemptOutcome(AttemptStatus.SUCCEEDED, result, "", False)
