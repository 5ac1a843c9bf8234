"""Mistakes and losses that could give a cluster a second history. Each ends in a restore or a forced recovery."""

from functools import partial

from ....base.units import MILLISECOND, SECOND
from ...invariants import PropertyViolated
from ...sim.node import SimNode
from ..disaster import Disaster, Restore, keep_disk, save_backup
from ..stage import Stage
from .kind import kind, number

WATCH_NS = 10 * SECOND
"""Long enough for several elections with the longest election timeout."""


@kind("cluster.lose-volumes", number("pick", 0, 999))
def lose_volumes(stage: Stage, pick: int) -> bool:
    """At the end of the fault phase, all members but one come back with empty disks. The fault is counted later, when
    the survivor is recovered by force.
    """
    stage.finales.append(partial(_lose_volumes, stage, pick))
    return False


def _lose_volumes(stage: Stage, pick: int) -> None:
    world = stage.world
    stage.heal()
    world.run_for(WATCH_NS)
    survivors = [node for node in world.up() if _may_survive(stage, node)]
    if not survivors:
        return
    survivor = survivors[pick % len(survivors)]
    stage.disaster = Disaster("cluster.lose-volumes", SECOND, keep_disk(stage, survivor.name))
    stage.retire()
    known = survivor.directory.known_instances()
    wiped = [name for name in survivor.raft.configuration.members if name in known]
    for name in world.names:
        if name != survivor.name:
            world.kill(name)
    for name in wiped:
        stage.lose_directory(name)
    # Old duplicates bypass the handshake. No real connection could bring one to a new directory: its sender has either
    # died before that directory was made, or is the survivor, whose handshake refuses it.
    world.network.forget_stale()
    # The second time the survivor is down, so the wiped nodes have to remember what it told them.
    for _ in range(2):
        for name in wiped:
            world.start(name)
        world.run_for(WATCH_NS)
        for node in world.up():
            if node.name in wiped and (node.raft.current_term or not node.history.status().excluded):
                raise PropertyViolated("one history", f"{node} lost its disk, but takes part in a cluster")
        for name in world.names:
            world.kill(name)


def _may_survive(stage: Stage, node: SimNode) -> bool:
    """Whether a node is an intact voter that the wiped nodes dial. Any other may reach them after their election."""
    intact = node.name not in stage.damaged and not stage.is_lost(node.name) and node.raft.commit_index > 0
    return intact and node.name in stage.world.first_members and node.raft.is_voter and node.name in stage.members()


@kind("cluster.restore-mixed", number("apart_ms", 200, 3000), number("pick", 0, 999))
def restore_mixed(stage: Stage, leader: SimNode, apart_ms: int, pick: int) -> bool:
    """Save two backups, and restore one node from the earlier and all others from the later. The fault is counted
    at the restore.
    """

    def saved_both(early: Restore, late: Restore) -> None:
        if early.last_index < late.last_index and len(voters := late.voters) > 2:
            recover = partial(late, odd={voters[pick % len(voters)]: early})
            stage.disaster = Disaster("cluster.restore-mixed", SECOND, recover)

    def saved_first(early: Restore) -> None:
        stage.later(apart_ms * MILLISECOND, save_backup, stage, leader.name, partial(saved_both, early))

    save_backup(stage, leader.name, saved_first)
    return False
