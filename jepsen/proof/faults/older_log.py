"""All nodes start on the wrong disks. The run follows both ways out: the right disks, and the printed remedy."""

from copy import deepcopy
from functools import partial

from ....base.units import SECOND
from ....outbox.requests import Wait
from ....outbox.resource import Guarantee
from ....testing.virtual.files.disk import SimDisk
from ...invariants import final_scan
from ...invariants.outbox.rows import reports_disagreement
from ...sim.table import Database
from ...sim.users.load import Load, LoadSettings
from ...sim.world import World
from ..disaster import Disaster, keep_disk
from ..liveness import Liveness
from ..recovering import delete_executed_rows
from ..stage import Stage
from .forgetting import WATCH_NS, ask, heal, insert, is_taken, require, restart, within
from .kind import kind, one_of

LANE = "regular"
LANES_MAX = 8


@kind("cluster.wrong-disks", one_of("disks", "empty", "older"), one_of("due_s", 0, 30))
def wrong_disks(stage: Stage, disks: str, due_s: int) -> bool:
    """All nodes run for a while on empty disks, or on older copies of their own. Then the right disks come back."""
    if stage.world.database is not None:
        stage.finales.append(partial(_wrong_disks, stage, stage.world.database, disks == "older", due_s))
    return False


def _wrong_disks(stage: Stage, database: Database, older: bool, due_s: int) -> None:
    world, ledger = stage.world, stage.properties.ledger
    if (leader := heal(stage, database)) is None:
        return
    if older and due_s:  # The copies get an unfinished command, which the right log then executes.
        stage.resource(0).hang()
        stage.submit_at(leader.name, stage.resource(0).name, "")
        world.run_for(SECOND)
        stage.resource(0).go_on()
    intact = [world.hosts[name] for name in stage.members() if not stage.is_lost(name)]
    disks, copied_at = {host.name: host.disk.after_kill() for host in intact if older}, ledger.last_index
    insert(stage, "earlier", LANE)
    insert(stage, "forgotten", due_ns=due_s and leader.loop.cluster_time_ns() + due_s * SECOND)
    if not is_taken(world, database, "forgotten") or not leader.leads:
        return
    if not due_s:
        world.run_for(WATCH_NS)  # If the last stamp shows no unfinished command, the other log need not halt.
    stage.happened["cluster.wrong-disks"] += 1
    pending = ledger.reference.at_end().machine.pending[stage.resource(0).name].values()
    must_halt = any(each.operation_id == "forgotten" for each in pending)
    for name in world.names:
        stage.end(name, None, world.kill)
    insert(stage, "meanwhile", LANE)
    with _second_world(world, database, disks) as second:
        assert second.database is not None
        wrong = Stage(second)
        own, lacking = wrong.properties.ledger, ledger.successor(copied_at, ledger.term_at(copied_at), forced=True)
        own.unknowable, own.failed_before, own.redriven = lacking.unknowable, lacking.failed_before, lacking.redriven
        own.moved, own.put_back_at, own.right_log = lacking.moved, lacking.put_back_at, ledger
        _require_report(wrong, second.database, must_halt)
        if must_halt:  # Otherwise the other log was free to take rows, and the right disks would lack those.
            database.load(second.database.backup())
        absent_ns = second.now_ns - world.now_ns
        _work_on(_follow_remedy(wrong, older))
    world.run_for(absent_ns)


def _second_world(world: World, database: Database, disks: dict[str, SimDisk]) -> World:
    """The same machines on other disks, with copies of the table and the resources.

    The properties assume one log in each incarnation, so the other log gets a world and properties of its own.
    """
    second = World(
        -1 - world.seed,
        world.first_members,
        options=world.options,
        resources=[each.spec for each in world.resources.values()],
        disk=world.disk_settings,
        application=world.application,
        on_end=world.on_end,
        source=True,
    )
    second.wrong_disks = True
    second.machine_version = world.machine_version
    second.run_for(world.now_ns)
    assert second.database is not None
    second.database.copy_from(database)
    second.submitted = dict(world.submitted)
    second.reports = deepcopy(world.reports)
    second.database.withdrawn = set(world.submitted) - database.commands()
    for name, resource in world.resources.items():
        vars(second.resources[name].store).update(vars(resource.backup()))
        second.resources[name].lost_effects = set(resource.lost_effects)
        second.resources[name].was_restored = resource.was_restored
    for name in world.names:
        if name not in second.hosts:
            second.add_node(name)
        second.hosts[name].skew_ns = world.hosts[name].skew_ns
        second.hosts[name].earlier_skews_ns = list(world.hosts[name].earlier_skews_ns)
    for name in disks or world.first_members:
        if disks:
            second.hosts[name].disk.restore(disks[name])
        second.start(name)
    return second


def _advice(world: World) -> dict[str, str]:
    """The remedy of each node that reports a disagreement. No leader may last while a fence has a higher term."""
    findings = ((node.name, each) for node in world.up() for each in node.health.findings())
    return {name: each.remedy for name, each in findings if each.cause == "disagreement"}


def _is_accepted(stage: Stage) -> bool:
    job = stage.other_client().call("cluster.accept")
    return within(stage.world, lambda: job.ended_ns) and job.done


def _require_report(stage: Stage, database: Database, must_halt: bool) -> None:
    world, rows = stage.world, database.operation_ids()
    reports = partial(_advice, world)
    database.delay_s = 0.3  # A leader that did not wait for the comparison would now have time to act.
    writes = [
        stage.other_client().submit("direct", lane=LANE, wait=Wait.COMMITTED),
        stage.other_client().propose("proposal", b'["write","wrong disks",1]'),
    ]
    require(within(world, reports), "health does not report the wrong disks")
    database.delay_s = 0
    world.run_for(WATCH_NS)
    restart(world)
    require(within(world, reports), "after a restart, health does not report the wrong disks")
    world.run_for(WATCH_NS)
    if must_halt:
        sent = [each.operation_id for it in world.resources.values() for call in it.calls for each in call.attempts]
        require(database.operation_ids() == rows, "a log that lacks unfinished commands took rows")
        require(not sent, f"a log that lacks unfinished commands sent {sent}")
        require(not any(job.done for job in writes), f"a log that lacks unfinished commands took a write: {writes}")


def _follow_remedy(stage: Stage, older: bool) -> Stage:
    """Accept the loss, unless that is refused or risks repeats. Otherwise recover one node as a new incarnation."""
    world = stage.world
    is_fenced = any(each.spec.guarantee is Guarantee.FENCED for each in world.resources.values())
    delete_executed_rows(world, restores=False)
    if (is_fenced or not older) and _is_accepted(stage):
        return stage
    require(is_fenced or older, "an empty log is not accepted, although no resource is fenced")
    require(within(world, partial(_advice, world)), "a refused acceptance has ended the finding")
    name, advice = max(_advice(world).items(), key=lambda each: world.node(each[0]).raft.commit_index)
    require("--incarnation 2" in advice, f"the remedy begins no new incarnation: {advice}")
    stage = stage.recover(Disaster("cluster.force", SECOND, keep_disk(stage, name)))
    stage.supervise()
    world.elect()
    world.run_for(WATCH_NS)
    require(ask(stage, "cluster.accept").done, "the recovered cluster does not accept what it lacks")
    return stage


def _work_on(stage: Stage) -> None:
    """The lanes that the lost log had used get more work, which has to end like any other."""
    world = stage.world
    for which, resource in enumerate(world.resources.values()):
        for _, lane in list(resource.store.lanes)[-LANES_MAX:]:
            insert(stage, f"later-{len(world.submitted)}", lane, which=which)
    stage.heal()
    Liveness(world, stage, Load(world, LoadSettings(clients=0)), len(world.first_members)).check_recovery()
    require(not reports_disagreement(world), "health still reports the wrong disks after the remedy")
    final_scan(world)
