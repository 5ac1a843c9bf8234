"""Checks that recovery after a crash finds every acknowledged write, and nothing that was never written.

The only unacknowledged step that may be on disk is the one that was in progress. It must be there completely or not at
all.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from random import Random
from typing import NamedTuple

from ...base.errors import FencepostError
from ...outbox.state.codec import Outcome, decode
from ...raft.core.entry import Entry, Snapshot
from ...resources.common.ledger.audit import check_ledger, read_ledger
from ...storage.directory.identity import DataDirectory
from ...storage.disk import Disk
from ...storage.log.recovery import Recovered
from ...storage.log.store import FileLogStore
from ...storage.snapshots.store import FileSnapshotStore, check_log_follows
from ...storage.statefiles import TEMPORARY
from .plan import Plan, State, contents
from .workload import NEVER_S, SEGMENT_BYTES, open_directory


class Opened(NamedTuple):
    """A node's recovered stores."""

    directory: DataDirectory
    store: FileLogStore
    snapshots: FileSnapshotStore
    recovered: Recovered
    entries: list[Entry]


class Known(NamedTuple):
    """What recovery may find after a workload has crashed."""

    possible: tuple[State, ...]
    """The states that recovery may legally find, the earliest first."""
    instance_id: str = ""
    """The data directory's instance id.

    Empty until the workload has acknowledged its first opening of the directory.
    """
    more_openings: int = 0
    """By how much the directory's count of openings may exceed the expected count. A process may open the directory and
    crash before it acknowledges the opening.
    """


def known_after(plan: Plan, acknowledged: int, instance_id: str = "") -> Known:
    """What recovery may find if the workload crashed after acknowledging ``acknowledged`` durable steps."""
    return Known(plan.states[acknowledged : plan.reach[acknowledged] + 1], instance_id)


@contextmanager
def opened(disk: Disk, root: Path, entropy: Callable[[int], bytes] | None = None) -> Iterator[Opened]:
    """Open the stores as a node does, and close them on exit."""
    with closing(open_directory(disk, root, entropy or Random("judge").randbytes)) as directory:
        store, recovered = FileLogStore.open(directory, segment_bytes=SEGMENT_BYTES, seal_after_s=NEVER_S)
        with closing(store):
            snapshots = FileSnapshotStore.open(directory)
            check_log_follows(directory.snapshots_path, snapshots.newest(), recovered)
            yield Opened(directory, store, snapshots, recovered, list(recovered.entries))


def judge(disk: Disk, root: Path, known: Known) -> list[str]:
    """Recover the directory and return the problems found."""
    try:
        with opened(disk, root) as found:
            _, problems = match(found, known)
            return problems + leftovers(disk, root)
    except FencepostError as error:
        return [refusal(error)]


def refusal(error: FencepostError) -> str:
    return f"it does not open: {error.code}: {error.message}"


def match(found: Opened, known: Known) -> tuple[int, list[str]]:
    """Return the index of the expected state that the recovered stores match, and a list of problems if they match
    none.

    If several states match, the latest is chosen. The states before and after a compaction look alike until the
    compacted entries are deleted.
    """
    reasons: list[str] = []
    for number in reversed(range(len(known.possible))):
        reason = difference(found, known.possible[number], known)
        if not reason:
            return number, []
        reasons.append(reason)
    return 0, ["; or ".join(dict.fromkeys(reversed(reasons)))]


def difference(found: Opened, state: State, known: Known) -> str:
    """How the files differ from ``state``; empty if they match."""
    if reason := log_difference(found.recovered, found.entries, state):
        return f"log: {reason}"
    if reason := _snapshot_difference(found, state):
        return f"snapshots: {reason}"
    reason = _identity_difference(found, state, known)
    return reason and f"identity: {reason}"


def log_difference(log: Recovered, entries: Sequence[Entry], state: State) -> str:
    """How the log differs from ``state``. Compacted entries may still be present."""
    previous = log.previous_index
    if log.hard_state != state.hard_state:
        return f"term and vote are {log.hard_state}, not {state.hard_state}"
    if log.commit_index != state.commit_index:
        return f"the commit index is {log.commit_index}, not {state.commit_index}"
    if not state.base_index <= previous <= max(state.base_index, state.compact_to):
        return f"it begins after {previous}; reset to {state.base_index}, compacted up to {state.compact_to}"
    if log.previous_term != state.term_at(previous):
        return f"the term at {previous} is {log.previous_term}, not {state.term_at(previous)}"
    if tuple(entries) != state.entries[previous - state.base_index :]:
        return f"its entries, up to {previous + len(entries)}, are not those up to {state.last_index}"
    return ""


def _snapshot_difference(found: Opened, state: State) -> str:
    newest = found.snapshots.newest()
    if newest != state.snapshot:
        return f"the newest is {_index(newest)}, not {_index(state.snapshot)}"
    if newest is not None and b"".join(found.snapshots.contents(newest)) != contents(newest):
        return f"that of index {newest.last_index} has other contents"
    return ""


def _index(snapshot: Snapshot | None) -> str:
    return "none" if snapshot is None else f"of index {snapshot.last_index}, term {snapshot.last_term}"


def _identity_difference(found: Opened, state: State, known: Known) -> str:
    directory = found.directory
    if not state.opened + 1 <= directory.boot <= state.opened + 1 + known.more_openings:
        return f"it counts {directory.boot} openings, this one included; there were {state.opened} before"
    if directory.created and state.opened:
        return "it was reformatted"
    if known.instance_id and directory.instance_id != known.instance_id:
        return f"its instance id is {directory.instance_id}, not {known.instance_id}"
    if tuple(directory.known_instances().items()) != state.instances:
        return f"it knows the instances {directory.known_instances()}, not {dict(state.instances)}"
    return ""


def leftovers(disk: Disk, root: Path) -> list[str]:
    """Temporary files that recovery failed to remove."""
    left: list[str] = []
    for folder in (root, root / "log", root / "snapshots"):
        left += [f"{folder / name} is left" for name in sorted(disk.list_directory(folder)) if name.endswith(TEMPORARY)]
    return left


def judge_resource(path: Path, known: Known, entries: list[Entry]) -> list[str]:
    """Compare the resource's ledger with the plan and the logged outcomes."""
    ledger = read_ledger(path)
    executed = tuple(operation.operation_id for operation in ledger.operations)
    fence = max((stored.token for stored in ledger.fences), default=State().token)
    problems = check_ledger(ledger)
    if (executed, fence) not in [(state.executed, state.token) for state in known.possible]:
        state = known.possible[0]
        problems.append(f"resource: {executed} under {fence} took effect, not {state.executed} under {state.token}")
    done = {operation.log_index for operation in ledger.operations}
    for entry in entries:
        marked = decode(entry.data)
        if isinstance(marked, Outcome):
            problems += [
                f"entry {entry.index} says that {row.index} succeeded, and the resource does not know it"
                for row in marked.rows
                if row.index not in done
            ]
    return problems
