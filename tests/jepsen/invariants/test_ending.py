"""The checks at the end of a simulated run pass on a healthy cluster, and find leaks and inconsistencies."""

from collections.abc import Callable
from typing import Any

import pytest
from msgspec.structs import replace

from fencepost.base.token import FencingToken
from fencepost.jepsen.invariants import PropertyViolated, all_properties, final_scan, properties_of
from fencepost.jepsen.invariants.histories import is_list, of_fence, of_log, of_registers, repeated
from fencepost.jepsen.invariants.raft.reads import Reads
from fencepost.jepsen.sim.registers import append, cas
from fencepost.jepsen.sim.users.jobs import Fate, Kind
from fencepost.jepsen.sim.users.load import Load, LoadSettings
from fencepost.jepsen.sim.world import World
from fencepost.raft.core.entry import HardState
from fencepost.raft.core.options import Options
from fencepost.testing.virtual.violation import Violation

from .scene import MILLISECOND, RESOURCES, Scene, run_until_idle, scene


@pytest.mark.slow
def test_final_scan_passes_after_faults() -> None:
    options = Options(snapshot_entries=30, retained_entries=5)
    with scene(4, options=options) as it:
        world = it.world
        load = Load(world, LoadSettings(clients=4, think_ns=100 * MILLISECOND, reads=0.3, lanes=0))
        load.start()
        for turn in range(5):
            world.run_for(700 * MILLISECOND)
            name = world.names[turn % 3]
            [world.kill, world.cut_power, world.network.isolate][turn % 3](name)
            world.run_for(900 * MILLISECOND)
            world.network.heal()
            world.start_all()
        world.run_until(lambda: len(world.up()) == 3)  # A start takes a moment, and the load may be at rest already.
        run_until_idle(world, load)
        final_scan(world)
        assert len(it.ledger.leaderships) > 1
        assert any(node.raft.snapshot for node in it.ledger.nodes.values())
        assert it.of(Reads).heard > 2
        assert {job.kind for job in it.properties.jobs} == {Kind.SUBMIT, Kind.PROPOSE, Kind.READ}


def lose_a_follower(it: Scene) -> None:
    it.world.kill(it.follower.name)


def lag(it: Scene) -> None:
    it.follower.node.applier.last_applied -= 1


def differ(it: Scene) -> None:
    entries = it.follower.raft.log._entries
    entries[3] = replace(entries[3], data=b"other")


def leave_a_job(it: Scene) -> None:
    it.world.network.isolate(it.leader.name)
    it.world.client().submit("never", at=it.leader.name)


def leave_a_waiter(it: Scene) -> None:
    it.follower.node.submissions._done_waiters[7] = []


def forget_a_sync(it: Scene) -> None:
    it.follower.disk.hard_state = HardState(0, "")


def forget_an_entry(it: Scene) -> None:
    it.follower.disk.entries.pop()


def read_the_past(it: Scene) -> None:
    job = it.world.client("reader").read("r")
    it.world.run_until(lambda: job.done)
    job.final.body["value"] = None


def deny_what_is_in_the_log(it: Scene) -> None:
    next(job for job in it.properties.jobs if job.kind is Kind.PROPOSE).fate = Fate.REFUSED


def do_it_twice(it: Scene) -> None:
    entry = next(entry for entry in it.ledger.committed if b"write" in entry.data)
    place = next(place for place, other in enumerate(it.ledger.committed) if b"first at naked" in other.data)
    for log in (it.ledger.committed, *(node.raft.log._entries for node in it.ledger.nodes.values())):
        log[place] = replace(entry, index=log[place].index)
    # Disable the property checkers, which would otherwise report the violation before the history check does.
    it.properties._hooks["finished"].clear()


def forget_who_asked(it: Scene) -> None:
    it.properties.jobs.pop(next(job for job in it.properties.jobs if job.kind is Kind.PROPOSE))


def let_a_lower_token_in(it: Scene) -> None:
    resource = it.world.resources["ledger"]
    call = it.call("claim")
    resource.calls.append(
        call._replace(number=99, token=FencingToken(1, 0), sent_ns=call.time_ns + 1, time_ns=call.time_ns + 2)
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("spoil", "says"),
    [
        (lose_a_follower, "at rest: of the members n1, n2, n3 these do not run: n"),
        (lag, "at rest: n., term 1, has its log to .* and has applied to"),
        (differ, "equal logs: n. has .*other.* at index 4; committed is"),
        (leave_a_job, "at rest: 1 jobs have not ended, the first is <submit never"),
        (leave_a_waiter, "no waiter left: at n. wait .*'outcomes': 1"),
        (forget_a_sync, "disks: the disk of n./1 is said to hold HardState.*term=0"),
        (forget_an_entry, "disks: the disk of n./1 is said to hold .* a power cut would leave"),
        (read_the_past, "history: the verdict on 3 operations is illegal"),
        (deny_what_is_in_the_log, "history: definitely rejected but in the log"),
        (do_it_twice, "history: proposals committed more than once.*first write"),
        (forget_who_asked, "history: no client requested Entry.*write"),
        (let_a_lower_token_in, "history: resource ledger: .*"),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
def test_final_scan_finds_leaks_and_inconsistencies(spoil: Callable[[Scene], None], says: str) -> None:
    with scene() as it:
        final_scan(it.world)
        spoil(it)
        with pytest.raises(Violation, match=f"in the end: {says}") as caught:
            final_scan(it.world)
        assert isinstance(caught.value.__cause__, PropertyViolated)
        assert str(caught.value).startswith("seed 1, at ")


def test_final_scan_runs_the_end_of_run_check_of_each_property() -> None:
    with scene() as it:
        it.properties.reference.at_end().registers.values["r"] = "?"
        with pytest.raises(Violation, match="in the end: equal state: "):
            final_scan(it.world)


def test_properties_must_be_attached_before_start() -> None:
    with World(1, 1) as world:
        with pytest.raises(AssertionError, match="no properties are attached to this world"):
            properties_of(world)
        world.start_all()
        world.elect()
        with pytest.raises(AssertionError, match="before any node starts"):
            all_properties(world)


@pytest.mark.parametrize("snapshot_entries", [0, 6])
def test_properties_accept_preexisting_data(snapshot_entries: int) -> None:
    """The properties accept the initial contents of disks and resources, and check everything that follows."""
    options = Options(snapshot_entries=snapshot_entries, retained_entries=0)
    with scene(options=options) as it:
        disks = {name: host.disk.copy() for name, host in it.world.hosts.items()}
        stores = {name: resource.backup() for name, resource in it.world.resources.items()}
        last_index = it.ledger.last_index
    with World(2, 3, options=options, resources=RESOURCES) as world:
        for name, host in world.hosts.items():
            host.disk.restore(disks[name])
        for name, resource in world.resources.items():
            resource.restore(stores[name])
            resource.was_restored = False
        all_properties(world)
        world.start_all()
        later = Scene(world, properties_of(world))
        assert list(later.ledger.leaderships) == [2]
        for name in world.resources:
            later.submit(f"second at {name}", resource=name, lane="lane")
        assert later.submit("first at ledger", lane="lane", payload=b"[1]").final.replayed
        read = world.client().read("r")
        world.run_until(lambda: read.done and world.settled())
        assert read.value == 1
        assert later.ledger.last_index > last_index
        assert later.ledger.adopted_to >= last_index - 1
        assert (later.properties.reference.start_index > 0) is bool(snapshot_entries)
        final_scan(world)


# -- histories ------------------------------------------------------------------------------------------


def proposed(it: Scene, name: str, data: bytes) -> Any:
    job = it.world.client(name).propose(name, data)
    it.world.run_until(lambda: job.done)
    return job


def test_register_history_has_results_and_positions() -> None:
    with scene() as it:
        held, failed = proposed(it, "held", cas("r", 1, 2)), proposed(it, "failed", cas("r", 1, 3))
        added = proposed(it, "added", append("l", "x"))
        lost = it.world.client("lost").propose("lost", append("l", "y"))
        it.world.client("plain").propose("plain", b"\xff")
        read = it.world.client("reader").read("l")
        stale = it.world.client("stale").read("r", consistency="stale")
        it.world.run_until(lambda: read.done and stale.done and lost.done)
        lost.fate = Fate.UNKNOWN
        history = of_registers(it.properties.jobs, it.ledger.committed, {"r": 2, "l": ["x", "y"]}, it.world.now_ns, {})
        by_process = {operation.process: operation for operation in history.operations}
        assert by_process["held"].out is True
        assert by_process["failed"].out is False
        assert by_process["added"].op == "append"
        assert by_process["reader"].out == read.value
        assert by_process["lost"].status == "info"
        assert set(by_process) >= {"held", "failed", "added", "lost", "reader", "the end"}
        assert not {"plain", "stale"} & set(by_process)
        assert [each.out for each in history.operations if each.process == "the end"] == [2, ["x", "y"]]
        places = [history.committed[each.client, "r", each.begun_ns] for each in (held, failed)]
        assert places == [held.final.index, failed.final.index]
        assert history.committed["added", "l", added.begun_ns] == added.final.index
        assert is_list(each for each in history.operations if each.key == "l")
        assert not is_list(each for each in history.operations if each.key == "r")


def test_log_history_has_each_command_and_proposal_once() -> None:
    with scene() as it:
        jobs = [job for job in it.properties.jobs if job.kind is not Kind.READ]
        history = of_log([*jobs, *jobs], it.ledger.first_index, it.ledger.committed)
        assert [operation.value for operation in history.operations] == [job.name for job in jobs]
        assert list(history.committed.values()) == [job.final.index for job in jobs]
        assert repeated(jobs, it.ledger.committed) == {}
        twice = [*it.ledger.committed, it.ledger.committed[-1]]
        assert list(repeated(jobs, twice)) == ["first write"]


def test_log_history_gives_reused_id_no_position() -> None:
    with scene() as it:
        first = next(job for job in it.properties.jobs if job.name == "first at ledger")
        other = it.world.client().submit(first.name, payload=b"other")
        it.world.run_until(lambda: other.fate is Fate.REFUSED)
        history = of_log([first, other], it.ledger.first_index, it.ledger.committed)
        assert list(history.committed.values()) == [first.final.index, None]
        final_scan(it.world)


def test_fence_history_has_claims_effects_and_refusals() -> None:
    with scene() as it:
        resource = it.world.resources["ledger"]
        resource.calls.append(it.call()._replace(number=98, decision="STALE_LEADER", token=FencingToken(1, 0)))
        resource.calls.append(it.call()._replace(number=99, kind="fence"))
        told = [(each.value.idem, str(each.out)) for each in of_fence(resource)]
        assert told == [("claim in call 1", "accepted"), ("first at ledger", "accepted"), ("first at ledger", "stale")]


def test_a_proposal_kept_by_a_forced_recovery_is_not_counted_as_a_repeat() -> None:
    with scene() as it:
        do_it_twice(it)
        it.ledger.forced_index = next(entry.index for entry in it.ledger.committed if b"write" in entry.data)
        final_scan(it.world)
