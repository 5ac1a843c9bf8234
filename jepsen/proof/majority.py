"""Ends a run by healing only a random majority of the voters. The other voters never return."""

from collections.abc import Callable
from random import Random

from ...base.units import MILLISECOND, SECOND
from ...raft.core.events import TakeSnapshot
from ..sim.application import journal_entry
from ..sim.streams import stream
from .stage import Stage

MAJORITY_ONLY = "observed.majority-only"
LEFT_BEHIND = "observed.survivor-behind"
"""One of the survivors needed a snapshot when the others were lost."""
ABSENCE_SHARE = 0.6
"""The share of such runs in which some survivors are kept down until the other voters are lost."""
SEGMENT_WRITES = 8
SMALL_SEGMENT_BYTES = 16 << 10
POLL_NS = 2 * MILLISECOND
WRITES_APART_NS = 40 * MILLISECOND
SNAPSHOT_NS = 500 * MILLISECOND
PATIENCE_NS = 10 * SECOND


def lose_minority(stage: Stage) -> None:
    """Take down for good as many voters as the cluster can spare, and restart some of the survivors."""
    world, random = stage.world, stream(stage.world.seed, "majority")
    _end_changes(stage)
    lost = _choose(stage, random)
    if not lost:
        return
    stage.happened[MAJORITY_ONLY] += 1
    survivors = [name for name in stage.members() if name not in lost]
    stage.heal()
    if random.random() < ABSENCE_SHARE:
        _run_until(stage, lambda: (leader := world.leader()) is not None and leader.active)
        _write_without(stage, random.sample(survivors, min(len(lost), len(survivors) - 1)), random)
    world.note("lost for good:", *lost)
    stage.lost_for_good += lost
    for name in lost:
        random.choice((world.kill, world.cut_power))(name)
    for name in survivors:
        how = random.choice((None, world.kill, world.cut_power, world.stop))
        if how is not None and world.hosts[name].node is not None:
            how(name)
    stage.release()


def _end_changes(stage: Stage) -> None:
    """Stop the operator's membership changes, because a later change could leave the survivors without a majority."""
    procedures = stage.operator.procedures
    for procedure in procedures:
        procedure.ended = True
    if any(procedure.is_asking for procedure in procedures):
        stage.heal()
        _run_until(stage, lambda: not any(procedure.is_asking for procedure in procedures))


def _run_until(stage: Stage, holds: Callable[[], bool]) -> None:
    """Run until ``holds`` is true, or for ``PATIENCE_NS``.

    This only sets up a situation, so a timeout is no failure.
    """
    end_ns = stage.world.now_ns + PATIENCE_NS
    while stage.world.now_ns < end_ns and not holds():
        stage.world.run_for(POLL_NS)


def _choose(stage: Stage, random: Random) -> list[str]:
    """The nodes to lose, including all damaged ones. Empty if the cluster cannot spare them, or any voter."""
    world, rafts = stage.world, [node.raft for node in stage.properties.ledger.nodes.values()]
    if not rafts or (any(raft.is_founding for raft in rafts) and not stage.properties.ledger.leaderships):
        return []  # The first election needs every voter.
    newest = max(rafts, key=lambda raft: raft.commit_index)
    committed_at, committed = newest.configuration_at(newest.commit_index)
    later = [raft.configuration for raft in rafts if raft.configuration_index > committed_at]
    parts = [part for each in (committed, *later) for part in (each.voters, each.outgoing) if part]

    def can_spare(names: list[str]) -> bool:
        return all(len(set(part).intersection(names)) <= (len(part) - 1) // 2 for part in parts)

    voters = sorted({name for part in parts for name in part})
    lost = [name for name in world.names if name in stage.damaged or stage.is_lost(name)]
    if not can_spare(lost):
        return []
    for name in random.sample(voters, len(voters)):
        if name not in lost and can_spare([*lost, name]):
            lost.append(name)
    return lost if set(lost).intersection(voters) else []


def _write_without(stage: Stage, names: list[str], random: Random) -> None:
    """Keep these nodes down while the log goes on, if possible until it is compacted beyond them."""
    world, seen = stage.world, stage.properties.ledger.nodes
    for name in names:
        stage.hold(name)
    reached = min((seen[name].raft.log.last_index for name in names if name in seen), default=0)
    # On disk, the log is compacted only by whole segments, so pad the writes to fill one. Large segments get no
    # padding, because filling them would take too long.
    segment_bytes = world.disk_settings.segment_bytes
    padding = "." * (segment_bytes // SEGMENT_WRITES if segment_bytes <= SMALL_SEGMENT_BYTES else 0)
    for _ in range(SEGMENT_WRITES):
        _write(stage, padding, random.randrange(2 * WRITES_APART_NS))
    for _ in range(world.options.retained_entries + 1):
        _write(stage, "", random.randrange(2 * WRITES_APART_NS))
    written = max((node.raft.log.last_index for node in world.up()), default=0)
    members = stage.members()
    _run_until(stage, lambda: all(node.applier.last_applied >= written for node in world.up() if node.name in members))
    for node in world.up():
        node.process.loop.call_soon(lambda loop: loop.feed(TakeSnapshot(loop.now())), node.loop)
    world.run_for(SNAPSHOT_NS)
    # Lose the voters just after the machines have executed one more write, before any log has stored its commit index.
    if states := [node.driver.state for node in world.up() if node.driver]:
        before = [state.stored for state in states]
        _write(stage, "", 0)
        _run_until(stage, lambda: all(state.stored != old for state, old in zip(states, before, strict=True)))
    if (leader := world.leader()) is not None and leader.raft.log.previous_index > reached:
        stage.happened[LEFT_BEHIND] += 1


def _write(stage: Stage, padding: str, pause_ns: int) -> None:
    if (leader := stage.world.leader()) is not None:
        stage.other_client().propose(name := stage.new_id(), journal_entry("", name + padding), at=leader.name)
    stage.world.run_for(pause_ns)
