"""Converts client jobs and resource calls to histories for ``testing.checkers``."""

import json
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from ...api.proposals.envelope import decode_version
from ...base.errors import StaleLeader
from ...outbox.resource import AttemptStatus
from ...raft.core.entry import Entry, EntryKind
from ...testing.checkers import Answer, ApplyValue, CasValue, Operation, Status, identity_of
from ..sim.application import is_delivery
from ..sim.memory_resource import MemoryStore
from ..sim.resource import OutsideResource, ResourceCall
from ..sim.users.jobs import Fate, Job, Kind
from .ledger import is_submission

LOG = "log"
"""The history key under which all submissions and proposals are recorded."""

_STATUS = {Fate.DONE: Status.OK, Fate.REFUSED: Status.FAIL}
_STRICT = ("linearizable", "lease")


class History(NamedTuple):
    """A history's operations, and the log index of each committed operation, keyed by ``identity_of``."""

    operations: list[Operation]
    committed: dict[tuple[int | str, int | str, int], int | None]


def _status(job: Job) -> Status:
    return _STATUS.get(job.fate, Status.INFO)


# -- registers and lists --------------------------------------------------------------------------------


def of_registers(
    jobs: Iterable[Job], committed: Iterable[Entry], values: Mapping[str, Any], now_ns: int, before: Mapping[str, Any]
) -> History:
    """Build the history of the clients' operations on registers and lists. A read of each key is added at the end, with
    the key's final value from ``values`` as its result. ``before`` has the values ahead of the ``committed`` entries.
    """
    jobs, committed = list(jobs), list(committed)
    positions = _positions(committed, EntryKind.EMBEDDED)
    history = History([], {})
    asked = Counter(job.data for job in jobs)
    keys: dict[str, None] = {}
    for job in jobs:
        operation = _operation(job)
        if operation is None:
            continue
        keys[str(operation.key)] = None
        history.operations.append(operation)
        if job.kind is Kind.PROPOSE and asked[job.data] == 1:
            places = positions.get(job.data, ())
            history.committed[identity_of(operation)] = places[0] if places else None
    for key in keys:
        if before.get(key) is not None:
            history.operations.append(Operation("before", "write", key, before[key], None, -2, -1))
        history.operations.append(Operation("the end", "read", key, None, values.get(key), now_ns, now_ns))
    for entry in unrequested(jobs, committed):
        operation = _asked_for(f"entry {entry.index}", entry.data, None, 0, None, Status.INFO)
        if operation is not None and operation.key in keys:
            history.operations.append(operation)
            history.committed[identity_of(operation)] = entry.index
    return history


def unrequested(jobs: Iterable[Job], committed: Iterable[Entry]) -> list[Entry]:
    """Commands and proposals in the log that no client requested."""
    asked = {job.data: None for job in jobs}
    return [entry for entry in committed if _is_clients(entry) and entry.data not in asked]


def _is_clients(entry: Entry) -> bool:
    if entry.kind == EntryKind.EMBEDDED:
        return decode_version(entry.data) is None and not is_delivery(entry)
    return is_submission(entry)


def repeated(jobs: Iterable[Job], committed: Iterable[Entry]) -> dict[str, tuple[int, ...]]:
    """The proposals that were committed more often than clients requested them. Retries cannot explain this, because a
    client retries a proposal only if it knows that the earlier try was not executed.
    """
    positions = _positions(committed, EntryKind.EMBEDDED)
    asked: dict[bytes, list[str]] = {}
    for job in jobs:
        if job.kind is Kind.PROPOSE:
            asked.setdefault(job.data, []).append(job.name)
    return {
        names[0]: tuple(positions[data]) for data, names in asked.items() if len(positions.get(data, ())) > len(names)
    }


def _positions(committed: Iterable[Entry], kind: int) -> dict[bytes, list[int]]:
    positions: dict[bytes, list[int]] = {}
    for entry in committed:
        if entry.kind == kind:
            positions.setdefault(entry.data, []).append(entry.index)
    return positions


def _operation(job: Job) -> Operation | None:
    status = _status(job)
    if job.kind is Kind.READ:
        if status is not Status.OK or job.parameters.get("consistency") not in _STRICT:
            return None
        key = str(job.parameters["key"])
        return Operation(job.client, "read", key, None, job.value, job.begun_ns, job.ended_ns or None)
    if job.kind is not Kind.PROPOSE:
        return None
    return _asked_for(job.client, job.data, job.value, job.begun_ns, job.ended_ns or None, status)


def _asked_for(
    process: str, data: bytes, value: Any, invoke: int, return_: int | None, status: Status
) -> Operation | None:
    """Convert a proposal to a history operation; None if it does not act on a register or list."""
    try:
        asked = json.loads(data)
    except ValueError:
        return None
    match asked:
        case [("write" | "append") as what, str(key), written]:
            return Operation(process, what, key, written, None, invoke, return_, status)
        case ["cas", str(key), expected, written]:
            out = value if status is Status.OK else None
            return Operation(process, "cas", key, CasValue(expected, written), out, invoke, return_, status)
    return None


def is_list(operations: Iterable[Operation]) -> bool:
    """Whether these operations on one key treat it as a list."""
    return any(operation.op == "append" for operation in operations)


# -- the log --------------------------------------------------------------------------------------------


def of_log(
    jobs: Iterable[Job], first_index: Mapping[str, int], committed: Iterable[Entry], adopted_to: int = 0
) -> History:
    """Build a history in which each submission or proposal is an append to one list, the log. Entries up to
    ``adopted_to`` predate the clients and are left out.
    """
    committed = list(committed)
    proposals, commands = _positions(committed, EntryKind.EMBEDDED), _positions(committed, EntryKind.OUTBOX)
    history = History([], {})
    names: dict[bytes, None] = {}
    for job in jobs:
        if job.kind not in (Kind.SUBMIT, Kind.PROPOSE) or job.data in names or job.once:
            # Jobs with ``once`` are skipped too: they resubmit a command that may have been first sent to an earlier
            # incarnation.
            continue
        names[job.data] = None
        index: int | None = None
        if job.kind is Kind.PROPOSE:
            index = next(iter(proposals.get(job.data, ())), None)
        elif job.name in first_index:
            index = first_index[job.name]
            if index > adopted_to and index not in commands.get(job.data, ()):
                index = None  # The id belongs to another command.
        if index is not None and index <= adopted_to:
            continue
        operation = Operation(
            job.client, "append", LOG, job.name, None, job.begun_ns, job.ended_ns or None, _status(job)
        )
        history.operations.append(operation)
        history.committed[identity_of(operation)] = index
    return history


# -- a fenced resource ----------------------------------------------------------------------------------


def of_fence(resource: OutsideResource, known_before: MemoryStore | None = None) -> list[Operation]:
    """The history of a fenced resource, preceded by its initial contents ``known_before``."""
    found: list[Operation] = []
    if known_before is not None:
        found += _before(resource.name, known_before)
    for call in resource.calls:
        if not call.read_only and call.decision in ("accepted", StaleLeader.code):
            found += _applies(call)
    return found


def _before(key: str, store: MemoryStore) -> Iterable[Operation]:
    asked = [(claim.token, f"claim {claim.sequence} before") for claim in store.claims]
    asked += [(done.token, done.operation_id) for done in store.operations]
    asked.sort(key=lambda each: each[0])
    for place, (token, idem) in enumerate(asked):
        time = 2 * (place - len(asked))
        value = ApplyValue(token, idem)
        yield Operation(f"before {place}", "apply", key, value, Answer.ACCEPTED, time, time + 1)


def _applies(call: ResourceCall) -> Iterable[Operation]:
    stale = call.decision == StaleLeader.code
    asked: list[tuple[str, Answer]] = []
    for attempt in call.attempts:
        outcome = attempt.outcome
        if stale or outcome is None:
            asked.append((attempt.operation_id, Answer.STALE))
        elif outcome.status != AttemptStatus.SUCCEEDED:
            # The token was accepted, but there was no effect.
            asked.append((f"{attempt.operation_id} in call {call.number}", Answer.ACCEPTED))
        else:
            asked.append((attempt.operation_id, Answer.DUPLICATE if outcome.replayed else Answer.ACCEPTED))
    if not call.attempts:
        asked.append((f"{call.kind} in call {call.number}", Answer.STALE if stale else Answer.ACCEPTED))
    for place, (idem, answer) in enumerate(asked):
        process = f"{call.node}/{call.boot} call {call.number}.{place}"
        yield Operation(
            process, "apply", call.resource, ApplyValue(call.token, idem), answer, call.sent_ns, call.time_ns
        )
