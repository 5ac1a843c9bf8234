"""Final checks, once the cluster is healed and idle."""

from random import Random

from ...base.errors import StorageCorrupt
from ...outbox.resource import Guarantee
from ...outbox.state.codec import ONLY_TO_CANCEL_NS, encode
from ...raft.core.configuration import Configuration
from ...raft.core.entry import Entry
from ...storage.directory.identity import DataDirectory
from ...storage.log.store import FileLogStore
from ...storage.snapshots.store import FileSnapshotStore
from ...testing.checkers import (
    Append,
    Fenced,
    Model,
    Operation,
    Register,
    Verdict,
    check,
    contradictions,
    lines,
    settle,
    violations,
)
from ..sim.memory_resource import MemoryStore
from ..sim.node import CLUSTER_ID, DATA_DIRECTORY, SimNode
from ..sim.resource import OutsideResource
from ..sim.users.jobs import Fate, Job
from .histories import History, is_list, of_fence, of_log, of_registers, repeated, unrequested
from .image import LogImage
from .ledger import Ledger, as_requested
from .observed import ObservedNode
from .properties import Properties, properties_of
from .property import PropertyViolated
lazy from ..sim.world import World

SEARCHED_MAX = 2000
"""The longest resource history that is searched for a linearization. Longer histories get only the cheaper checks."""


def final_scan(world: World) -> None:
    """Run the final checks. Raises :class:`Violation` with the seed and the last events.

    All members must be running and all clients finished.
    """
    try:
        _scan(properties_of(world))
    except AssertionError as error:
        raise world.violation(f"in the end: {error}") from error


def _scan(properties: Properties) -> None:
    _check_starts(properties)
    nodes = _members(properties)
    _check_at_rest(properties, nodes)
    _check_logs(properties, nodes)
    properties.finished()
    for node in nodes:
        _check_waiters(node)
        _check_disk(properties.ledger.nodes[node.name])
    _check_clients(properties)
    for resource in properties.world.resources.values():
        _check_fence(resource, properties.known_before.get(resource.name))


def _check_starts(properties: Properties) -> None:
    """A node reports corruption only if a disk fault was injected."""
    for name, host in properties.world.hosts.items():
        node = properties.ledger.nodes.get(name)
        declared = node is None or node.fate or node.lost is not None
        if isinstance(host.refused, StorageCorrupt) and not declared:
            raise PropertyViolated("disks", f"nothing was done to the disk of {name}, and {host.refused.message}")


def _members(properties: Properties) -> list[SimNode]:
    world = properties.world
    running = {node.name: node for node in world.up()}
    names = world.configuration().members
    missing = [name for name in names if name not in running]
    if missing:
        raise PropertyViolated("at rest", f"of the members {', '.join(names)} these do not run: {', '.join(missing)}")
    return [running[name] for name in names]


# -- nodes ----------------------------------------------------------------------------------------------


def _check_at_rest(properties: Properties, nodes: list[SimNode]) -> None:
    last_index = properties.ledger.last_index
    for node in nodes:
        raft, applied = node.raft, node.applier.last_applied
        if (raft.log.last_index, applied) != (last_index, last_index):
            raise PropertyViolated(
                "at rest",
                f"{node.name}, term {raft.current_term}, has its log to {raft.log.last_index} and has applied to "
                f"{applied}; the commit index is {last_index}",
            )
    open_still = [job for job in properties.jobs if job.fate is Fate.OPEN]
    if open_still:
        raise PropertyViolated("at rest", f"{len(open_still)} jobs have not ended, the first is {open_still[0]}")


def _check_logs(properties: Properties, nodes: list[SimNode]) -> None:
    """Apart from compacted entries, every member's log equals the committed log."""
    ledger = properties.ledger
    for node in nodes:
        log = node.raft.log
        # Entries that are only on disk are covered by ``log_matching`` and ``_check_disk``.
        first = max(log.window_start, ledger.base + 1)
        held, wanted = log.slice(first, log.last_index), ledger.slice(first, ledger.last_index)
        if held != wanted:
            wrong = next(
                index for index, pair in enumerate(zip(held, wanted, strict=True), first) if pair[0] != pair[1]
            )
            raise PropertyViolated(
                "equal logs", f"{node.name} has {log.entry(wrong)} at index {wrong}; committed is {ledger.entry(wrong)}"
            )


def _check_waiters(node: SimNode) -> None:
    """Check that the idle node has no request left waiting for a commit, read, transfer or outcome."""
    loop = node.loop
    waiting = {
        "proposals": len(loop.waiters),
        "reads": len(loop.reads),
        "transfers": len(loop.transfers),
        "outcomes": len(node.submissions._done_waiters),
        "reads of the core": len(node.raft.pending_reads) + len(node.raft.forwarded_reads),
    }
    if any(waiting.values()):
        raise PropertyViolated("no waiter left", f"at {node.name} wait {waiting}")


def _check_disk(node: ObservedNode) -> None:
    """Check the checker's model of the node's disk: after a power loss, the real recovery code must find what the model
    says is durable.
    """
    disk = node.node.host.disk.copy()
    disk.lose_power(None)
    directory = DataDirectory.open(
        DATA_DIRECTORY,
        cluster_id=CLUSTER_ID,
        node_id=node.name,
        voters=node.node.host.voters,
        disk=disk,
        entropy=Random(0).randbytes,
    )
    newest = FileSnapshotStore.open(directory).newest()
    store, recovered = FileLogStore.open(directory)
    store.close()
    held = LogImage(
        Configuration(directory.voters), recovered.hard_state, recovered.entries, recovered.previous_index, 0, newest
    )
    said = node.disk
    first = max(held.previous_index, said.previous_index) + 1
    if (held.hard_state, held.last_index) != (said.hard_state, said.last_index) or held.slice(
        first, held.last_index
    ) != said.slice(first, said.last_index):
        raise PropertyViolated(
            "disks",
            f"the disk of {node} is said to hold {said.hard_state} and a log to {said.last_index}; a power cut would "
            f"leave {held.hard_state} and a log from {held.previous_index + 1} to {held.last_index}",
        )


# -- clients and resources ------------------------------------------------------------------------------


def _check_clients(properties: Properties) -> None:
    ledger, jobs = properties.ledger, list(properties.jobs)
    # Skip the entries from before this run or this incarnation. The checker does not know the requests behind those
    # entries, and a current client may have proposed the same bytes again.
    inherited_to = max(ledger.adopted_to, ledger.forced_index)
    twice = repeated(jobs, [entry for entry in ledger.committed if entry.index > inherited_to])
    if twice:
        raise PropertyViolated("history", f"proposals committed more than once, with their indexes: {twice}")
    _check_asked_for(properties, jobs)
    _check_against_log(of_log(jobs, ledger.first_index, ledger.committed, inherited_to))
    before = properties.reference.values_at(ledger.adopted_to)
    values = properties.reference.at_end().registers.values
    history = of_registers(jobs, ledger.slice(ledger.adopted_to + 1, ledger.last_index), values, ledger.now_ns, before)
    _check_against_log(history)
    keys: dict[int | str, list[Operation]] = {}
    for operation in settle(history.operations, history.committed):
        keys.setdefault(operation.key, []).append(operation)
    for operations in keys.values():
        _judge(operations, Append(list) if is_list(operations) else Register())


def _check_asked_for(properties: Properties, jobs: list[Job]) -> None:
    """Every command appended during this run was requested by a client."""
    ledger = properties.ledger
    submitted = set(map(encode, ledger.world.submitted.values()))
    for name in ledger.world.database.cancelled if ledger.world.database else ():
        submitted.add(encode(ledger.world.submitted[name]._replace(not_before_ns=ONLY_TO_CANCEL_NS, deadline_ns=0)))
    for entry in unrequested(jobs, ledger.slice(ledger.adopted_to + 1, ledger.last_index)):
        if (
            entry.term in ledger.leaderships
            and as_requested(entry) not in submitted
            and not _was_read_back(ledger, entry)
        ):
            raise PropertyViolated("history", f"no client requested {entry}")


def _was_read_back(ledger: Ledger, entry: Entry) -> bool:
    """A restored cluster enters a kept or undeleted row as due since it was written, or at its own later time. It drops
    the deadline of a command that had failed, so that it can record that ending again.
    """
    command, database = ledger.commands.get(entry.index), ledger.world.database
    if not (ledger.incarnation > 1 and command and database and command.operation_id in database.inserted):
        return False
    row = ledger.world.submitted[command.operation_id]
    if command.operation_id in ledger.failed_before and not command.deadline_ns:
        row = row._replace(deadline_ns=0)
    in_time = row.not_before_ns <= command.not_before_ns <= max(row.not_before_ns, entry.time_ns)
    return in_time and command._replace(not_before_ns=row.not_before_ns) == row


def _check_against_log(history: History) -> None:
    for found in contradictions(history.operations, history.committed):
        raise PropertyViolated("history", str(found))


def _judge(operations: list[Operation], model: Model) -> None:
    judgement = check(operations, model)
    if judgement.verdict is not Verdict.OK:
        numbers = range(1, len(operations) + 1)
        told = "\n".join(
            line for explanation in judgement.explanations for line in lines(explanation, operations, numbers)
        )
        raise PropertyViolated("history", f"the verdict on {len(operations)} operations is {judgement.verdict}\n{told}")


def _check_fence(resource: OutsideResource, known_before: MemoryStore | None) -> None:
    """Check that the resource's history is linearizable under the model of a fenced resource."""
    if resource.spec.guarantee is not Guarantee.FENCED or resource.was_restored:
        return
    operations = of_fence(resource, known_before)
    for violation in violations(operations):
        raise PropertyViolated("history", f"resource {resource.name}: {violation}")
    if len(operations) <= SEARCHED_MAX:
        _judge(operations, Fenced())
