"""Faults for a state machine on disk."""

from random import Random

from ....base.units import MILLISECOND
from ....machines.hosts.lag import LAG_TIMEOUTS
from ...sim.application import journal_entry
from ...sim.on_disk.rows import REJECTED
from ...sim.on_disk.store import set_back
from ..stage import Stage
from .kind import kind, lasting, number, one_of, target_node

SLOW_WRITES = 10


@kind("machine.retries", number("count", 10, 30), number("pick", 0, 999), lasting(2000, 10_000), weight=2)
def retries(stage: Stage, count: int, pick: int, for_ns: int) -> None:
    """Repeat a few ids, some of them for a command that is rejected, while subscribers follow."""
    random = Random(pick)
    stage.subscribers.start()
    for _ in range(count):
        operation_id = random.choice([*"uvwxyz", ""])
        data = journal_entry(operation_id, REJECTED if operation_id < "w" else operation_id)
        stage.later(random.randrange(for_ns), lambda data: stage.other_client().propose(stage.new_id(), data), data)


@kind("machine.slow", target_node("leader", "any"), one_of("extra_ms", 30, 100, 500, 3000), lasting(1000, 10_000))
def slow(stage: Stage, name: str, extra_ms: int, for_ns: int) -> None:
    """Each batch, sync and install takes longer. This is repeated after healing, when it must not cost leadership."""
    world, host, leader = stage.world, stage.world.hosts[name], stage.world.leader()
    host.machine_extra_ns = extra_ms * MILLISECOND
    world.later(for_ns, setattr, host, "machine_extra_ns", 0)
    if stage.over and leader:
        term, apart_ns = leader.raft.current_term, for_ns // SLOW_WRITES
        if SLOW_WRITES * host.machine_extra_ns > LAG_TIMEOUTS * world.options.election_timeout:
            apart_ns = max(apart_ns, host.machine_extra_ns)  # A leader that falls so far behind has to hand over.
        for _ in range(SLOW_WRITES):
            stage.other_client().propose(stage.new_id(), journal_entry("", stage.new_id()))
            world.run_for(apart_ns)
        if not leader.leads or leader.raft.current_term != term:
            raise world.violation(f"liveness: {leader.name} lost term {term} because the machine of {name} is slow")


@kind("machine.crash", target_node("leader", "any"), one_of("power", 0, 1), lasting(20, 4000))
def crash(stage: Stage, name: str, power: int, for_ns: int) -> bool:
    """A kill leaves the files ahead of the snapshot, and a power loss takes some or all of those batches."""
    return stage.end(name, for_ns, stage.world.cut_power if power else stage.world.kill)


@kind("machine.old-file", target_node("leader", "any"), one_of("percent", 0, 0, 50, 90), lasting(20, 3000))
def old_file(stage: Stage, name: str, percent: int, for_ns: int) -> bool:
    """The machine's file is lost or replaced by an older copy. The node keeps its log, and needs no operator."""
    if not stage.may_damage(name) or name not in stage.members():
        return False
    stage.end(name, for_ns, stage.world.kill)
    set_back(stage.world.hosts[name].disk, percent / 100)
    stage.damaged[name] = None
    return True


@kind("machine.upgrade", number("pick", 0, 999), number("apart_ms", 300, 3000), weight=0.6)
def upgrade(stage: Stage, pick: int, apart_ms: int) -> None:
    """Install the next version, which has a migration, and restart the nodes in turn. Healing restarts the rest."""
    stage.world.machine_version += 1
    for turn, name in enumerate(stage.shuffled(pick)):
        stage.later(turn * apart_ms * MILLISECOND, stage.end, name, 20 * MILLISECOND, stage.world.kill)
