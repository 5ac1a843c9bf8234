"""The log or the source goes back in time, and the other has to notice.

These faults happen at the end of the fault phase, and are counted then. Each first has the cluster take one more row,
so that there is certainly something to forget.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from ....base.units import SECOND
from ....outbox.state.codec import Command
from ....raft.core.level import SUPPORTED_LEVEL
from ...invariants import PropertyViolated
from ...invariants.outbox.rows import reports_disagreement
from ...sim.files.disk import SimDisk
from ...sim.node import SimNode
from ...sim.table import Database
from ...sim.world import World
from ..stage import Stage
from .kind import kind, one_of

PATIENCE_S = 40
WATCH_NS = 4 * SECOND


def _within(world: World, holds: Callable[[], object], seconds: int = PATIENCE_S) -> bool:
    for _ in range(4 * seconds):
        if holds():
            return True
        world.run_for(SECOND // 4)
    return False


def _require(holds: object, otherwise: str) -> None:
    if not holds:
        raise PropertyViolated("forgetting is noticed", otherwise)


def _heal(stage: Stage, database: Database) -> SimNode | None:
    """Returns the leader, unless there is none or the feature level cannot be raised to record sources."""
    world = stage.world
    stage.heal()
    database.failing = 0
    if not _within(world, lambda: (node := world.leader()) and node.active):
        return None
    if world.elect().levels.level < SUPPORTED_LEVEL:
        stage.other_client().call("cluster.upgrade", once=True)
        world.run_for(2 * SECOND)
    leader = world.leader()
    return leader if leader and leader.levels.level == SUPPORTED_LEVEL else None


def _insert(stage: Stage, database: Database, name: str, due_ns: int = 0) -> None:
    stage.world.submitted[name] = Command(name, stage.resource(0).name, "credit", "", b"{}", due_ns)
    database.insert(stage.world.submitted[name])


def _is_taken(world: World, database: Database, name: str) -> bool:
    return _within(world, lambda: name not in database.operation_ids(), seconds=5)


def _restart_and_require_report(world: World, what: str) -> None:
    for node in world.up():
        world.kill(node.name)
        world.start(node.name)
    _require(_within(world, partial(reports_disagreement, world)), f"after a restart, health does not report {what}")


@kind("cluster.wrong-disks", one_of("disks", "empty", "empty", "older"), one_of("due_s", 0, 30, 30))
def wrong_disks(stage: Stage, disks: str, due_s: int) -> bool:
    """All nodes run for a while on empty disks, or on older copies of their own. Then the right disks come back."""
    if stage.world.database is not None:
        stage.finale = partial(_wrong_disks, stage, stage.world.database, disks == "older", due_s)
    return False


def _wrong_disks(stage: Stage, database: Database, older: bool, due_s: int) -> None:
    world = stage.world
    if (leader := _heal(stage, database)) is None:
        return
    disks = {node.name: node.host.disk.after_kill() for node in world.up()} if older else {}
    _insert(stage, database, "forgotten", due_s and leader.loop.cluster_time_ns() + due_s * SECOND)
    if not _is_taken(world, database, "forgotten") or not leader.leads:
        return
    stage.happened["cluster.wrong-disks"] += 1
    must_halt = any(
        each.operation_id == "forgotten" for each in leader.machine.pending[stage.resource(0).name].values()
    )
    for name in world.names:
        stage.end(name, None, world.kill)
    _insert(stage, database, "meanwhile")
    rows, saved = database.operation_ids(), database.backup()
    with _second_world(world, disks) as second:
        _require(_within(second, partial(reports_disagreement, second)), "health does not report the wrong disks")
        second.client().submit("direct", resource=stage.resource(0).name)
        second.run_for(WATCH_NS)
        _restart_and_require_report(second, "the wrong disks")
        second.run_for(WATCH_NS)
    if must_halt:
        sent = [each.operation_id for it in second.resources.values() for call in it.calls for each in call.attempts]
        _require(database.operation_ids() == rows, "a log that lacks unfinished commands took rows")
        _require(not sent, f"a log that lacks unfinished commands sent {sent}")
    else:
        database.connection.deserialize(
            saved.contents
        )  # The other log was free to work, and the run does not follow it.
    world.run_for(second.now_ns)


def _second_world(world: World, disks: dict[str, SimDisk]) -> World:
    """The same machines on other disks, with the same table and copies of the resources.

    The properties assume one log in each incarnation, so the other log needs a world that they do not watch.
    """
    specs = [each.spec for each in world.resources.values()]
    second = World(
        -1 - world.seed,
        world.first_members,
        options=world.options,
        resources=specs,
        disk=world.disk_settings,
        application=world.application,
        on_end=world.on_end,
    )
    second.database = world.database
    for name, resource in world.resources.items():
        second.resources[name].restore(resource.backup())
    for name in disks or world.first_members:
        if name not in second.hosts:
            second.add_node(name)
        if disks:
            second.hosts[name].disk.restore(disks[name])
        second.hosts[name].skew_ns = world.hosts[name].skew_ns + world.now_ns
        second.start(name)
    return second


@kind("source.restore", one_of("nodes", "running", "killed"))
def restore_source(stage: Stage, nodes: str) -> bool:
    """Back up the application's database now, and restore it later. It then gives out an id for the second time."""
    if (database := stage.world.database) is not None:
        stage.finale = partial(_restore_source, stage, database, database.backup(), nodes == "killed")
    return False


def _restore_source(stage: Stage, database: Database, backup: bytes, killed: bool) -> None:
    world = stage.world
    if stage.disaster is not None or _heal(stage, database) is None:
        return  # If both sides go back, neither has the rows in between.
    _insert(stage, database, "reused")
    if not _is_taken(world, database, "reused"):
        return
    world.run_for(WATCH_NS)
    stage.happened["source.restore"] += 1
    for node in world.up() if killed else ():
        world.kill(node.name)
    database.restore(backup)
    for name in ("reused", "unused"):
        _insert(stage, database, name)
    _require(_within(world, partial(reports_disagreement, world)), "health does not report the restored source")
    _restart_and_require_report(world, "the restored source")
    world.run_for(WATCH_NS)
    _require("reused" in database.operation_ids(), "a row of a restored source was deleted as a repeat")

    # The operator follows the finding's advice. All refused rows are the commands that the cluster already has.
    database.delete_refused()
    job = stage.other_client().call("cluster.accept")
    world.run_until(lambda: job.ended_ns, within_ns=PATIENCE_S * SECOND, what="the loss to be accepted")
    world.run_for(WATCH_NS)
    _require(not reports_disagreement(world), "health still reports a loss that was accepted")
