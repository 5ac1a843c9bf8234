"""Presents a real run's records in the form of a simulated world, so that ``jepsen/invariants`` can check them.

The calls to a resource are reconstructed from that resource's own records. Effects come from the application's table.
Tokens, results, refusals and claims come from the fence tables. Effects and claims are ordered by the resource's
counters, and refusals by time.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator
from types import SimpleNamespace
from typing import TYPE_CHECKING, cast

from ....base.token import FencingToken
from ....outbox.resource import AttemptOutcome, AttemptStatus, Guarantee
from ....outbox.state.codec import Activation, Command, Outcome, OutcomeRow, decode, digest
from ....outbox.state.transitions import AttemptVerdict
from ....raft.core.entry import EntryKind
from ....resources.common.ledger.records import AcceptedOperation, ClaimRecord, Refusal
from ...invariants.ledger import Ledger
from ...invariants.observed import Leadership
from ...sim.memory_resource import MemoryStore
from ...sim.registers import Registers
from ...sim.reports import Reports
from ...sim.resource import AttemptRecord, ResourceCall, ResourceSpec, payload_digest
from .evidence import EffectRow, Evidence, KeyedCall, ResourceRecord
from .nemesis import CLOCK_JUMP_NS
from .workload import EFFECTS

if TYPE_CHECKING:
    from ...invariants.observed import ObservedNode
    from ...sim.world import World

ACCEPTED = "accepted"


class RecordedResource:
    """A real resource's records, with the attributes of ``sim.resource.OutsideResource`` that the properties read.
    ``store`` is the resource's final state.
    """

    def __init__(self, record: ResourceRecord) -> None:
        self.name = record.name
        self.spec = ResourceSpec(name=record.name, effects=EFFECTS, guarantee=record.guarantee)
        self.store = MemoryStore()
        self.store.fences = {fence.resource: fence for fence in record.ledger.fences}
        self.inner = SimpleNamespace(effects=frozenset(EFFECTS))
        self.was_restored = False
        """Real runs never restore a resource."""


class Recorded:
    """The records of a real run, in the form that the simulator's property checks read. The attribute ``ledger`` holds
    the leaders and committed entries, and is the argument for a property's constructor.
    """

    def __init__(self, evidence: Evidence) -> None:
        self.evidence = evidence
        self.resources = {name: RecordedResource(record) for name, record in evidence.resources.items()}
        world = SimpleNamespace(resources=self.resources, agenda=SimpleNamespace(now_ns=0), application=Registers)
        world.reports = Reports()
        self.ledger = Ledger(cast("World", world))
        for entry in evidence.entries:
            self.ledger.extend([entry], entry.term)
        self.ledger.nodes = {
            name: cast("ObservedNode", _node(number)) for name, number in evidence.incarnations.items()
        }
        self.holders: dict[tuple[str, FencingToken], str] = {}
        """The holder named by each activation entry in the log, by resource and token."""
        self.successes: dict[int, list[tuple[FencingToken, OutcomeRow]]] = defaultdict(list)
        """The token and row of each recorded success, by the command's index."""
        self._read_log()
        for term, nodes in evidence.leaders.items():
            # Take the first leader of the term. If there were several, :func:`.judge.judge` reports the violation.
            start = self.ledger.no_ops.get(term, 0)
            self.ledger.leaderships[term] = Leadership(term, nodes[0], 0, start, ())

    def _read_log(self) -> None:
        for entry in self.evidence.entries:
            if entry.kind != EntryKind.OUTBOX:
                continue
            made = decode(entry.data)
            if isinstance(made, Activation):
                self.holders[made.resource, made.token] = made.holder
            elif isinstance(made, Outcome):
                for row in made.rows:
                    if row.verdict == AttemptVerdict.SUCCEEDED:
                        self.successes[row.index].append((made.token, row))

    # -- calls --------------------------------------------------------------------------------------

    def calls(self, name: str) -> Iterator[ResourceCall]:
        """Every call that the resource accepted or refused, in the order in which the resource handled them."""
        record = self.evidence.resources[name]
        made = self._fenced(record) if record.guarantee is Guarantee.FENCED else self._keyed(record)
        for number, call in enumerate(made, 1):
            yield call._replace(number=number)

    def _fenced(self, record: ResourceRecord) -> Iterator[ResourceCall]:
        ledger = record.ledger
        noted: defaultdict[str, deque[AcceptedOperation]] = defaultdict(deque)
        for operation in ledger.operations:
            noted[operation.operation_id].append(operation)
        repeats, late = self._repeats(record, noted)
        claims, refusals = deque(ledger.claims), deque(ledger.refusals)
        highest: FencingToken | None = None

        def claim() -> Iterator[ResourceCall]:
            nonlocal highest
            made = claims.popleft()
            # Two kinds of call come before this claim: the earlier refusals, and the retries that used the previous
            # token.
            while refusals and _precedes(refusals[0], made):
                yield _refusal(record.name, refusals.popleft())
            if highest is not None:
                yield from repeats.pop(highest, [])
            highest = made.token
            yield _claim(record.name, made)

        for effect in record.effects:
            known = noted[effect.operation_id]
            # If an effect was applied twice but has only one ledger row, use that row for both.
            first = (known.popleft() if len(known) > 1 else known[0]) if known else None
            while claims and first and claims[0].accepted_before < first.accepted:
                yield from claim()
            yield self._effect(record.name, effect, first)
            yield from late.pop(effect.operation_id, [])
        while claims:
            yield from claim()
        for each in refusals:
            yield _refusal(record.name, each)
        for left in (*repeats.values(), *late.values()):
            yield from left

    def _effect(self, name: str, effect: EffectRow, operation: AcceptedOperation | None) -> ResourceCall:
        if operation is None:
            # The effect bypassed the fence, so its token is unknown. TokenElected reports this.
            return _call(name, FencingToken(0, 0), "", (_attempt(effect, 0, b"", b"", replayed=False),), 0)
        attempt = _attempt(effect, operation.attempt, operation.digest, operation.result, replayed=False)
        return _call(name, operation.token, operation.holder, (attempt,), operation.applied_ns)

    def _repeats(
        self, record: ResourceRecord, noted: dict[str, deque[AcceptedOperation]]
    ) -> tuple[dict[FencingToken, list[ResourceCall]], dict[str, list[ResourceCall]]]:
        """Reconstruct the successful retries of commands that the resource had already applied. Returns two mappings.

        The first groups the retries by their token. The second holds, by operation id, the retries whose token is lower
        than that of the original attempt. The caller yields those directly after the original.
        """
        found: defaultdict[FencingToken, list[ResourceCall]] = defaultdict(list)
        late: defaultdict[str, list[ResourceCall]] = defaultdict(list)
        for operation_id, index in self.ledger.first_index.items():
            command = self.ledger.commands[index]
            if command.resource != record.name or not noted[operation_id]:
                continue
            first = noted[operation_id][0]
            for token, logged in self.successes[index]:
                if (token, logged.attempt) != (first.token, first.attempt):
                    row = EffectRow(operation_id, command.lane, index, command.payload)
                    attempt = _attempt(row, logged.attempt, first.digest, logged.result, replayed=True)
                    holder = self.holders.get((record.name, token), "")
                    call = _call(record.name, token, holder, (attempt,), 0)
                    (late[operation_id] if token < first.token else found[token]).append(call)
        return found, late

    def _keyed(self, record: ResourceRecord) -> Iterator[ResourceCall]:
        for call in record.calls:
            yield _call(record.name, call.token, call.holder, (_keyed_attempt(record.name, call),), call.time_ns)


def _precedes(refusal: Refusal, claim: ClaimRecord) -> bool:
    """Whether the refusal came before the claim. Compares their timestamps, unless they are so far apart that a clock
    may have jumped. In that case it compares their tokens.
    """
    apart_ns = claim.claimed_ns - refusal.refused_ns
    return apart_ns > 0 if abs(apart_ns) < CLOCK_JUMP_NS // 2 else refusal.stored < claim.token


def _node(incarnation: int) -> SimpleNamespace:
    return SimpleNamespace(node=SimpleNamespace(directory=SimpleNamespace(incarnation=incarnation)))


def _call(
    resource: str, token: FencingToken, holder: str, attempts: tuple[AttemptRecord, ...], time_ns: int
) -> ResourceCall:
    # A holder is ``node/instance/boot/process``.
    node, _, boot, *_ = [*holder.split("/"), "", "0"]
    return ResourceCall(
        0, time_ns, 0, resource, "execute", node, int(boot or 0), token, holder, ACCEPTED, attempts, zombie=False
    )


def _claim(resource: str, made: ClaimRecord) -> ResourceCall:
    return _call(resource, made.token, made.holder, (), made.claimed_ns)._replace(kind="claim")


def _refusal(resource: str, made: Refusal) -> ResourceCall:
    kind = "execute" if made.operations else "claim"
    return _call(resource, made.token, made.holder, (), made.refused_ns)._replace(kind=kind, decision=made.reason)


def _attempt(effect: EffectRow, number: int, known: bytes, result: bytes, *, replayed: bool) -> AttemptRecord:
    outcome = AttemptOutcome(AttemptStatus.SUCCEEDED, result, "", replayed)
    return AttemptRecord(
        effect.operation_id, effect.place, effect.lane, number, known, payload_digest(effect.payload), outcome
    )


def _keyed_attempt(name: str, call: KeyedCall) -> AttemptRecord:
    arrived = Command(call.operation_id, name, call.effect, call.lane, call.payload)
    effect = EffectRow(call.operation_id, call.lane, call.place, call.payload)
    return _attempt(effect, 0, digest(arrived), call.result, replayed=call.replayed)
