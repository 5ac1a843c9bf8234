"""With ``apply_on="leader"``, the log holds what the program did, and nothing runs it a second time."""

import asyncio
import errno
import itertools
import shutil
import sqlite3
import uuid
from collections import Counter
from contextlib import aclosing, closing

import pytest
from structlog.testing import capture_logs

from fencepost import (
    ApplyContext,
    Busy,
    CommandInvalid,
    ConfigurationError,
    ProposalAbandoned,
    ProposalRejected,
    ProposalRetention,
    SnapshotFailed,
    SqliteMachine,
)
from fencepost.api.machine import GetMachine, KeepState, UpgradeMachine
from fencepost.api.proposals.envelope import RECORDED_HEAD, decode_recorded
from fencepost.machines.sqlite import machine
from fencepost.machines.sqlite.connection import SEEN
from fencepost.testing import StateMachineFaulty, check_state_machine

from ...waiting import eventually_async
from ..disk.support import pass_time, simulated
from ..sqlite.support import batch, opened
from .support import SCHEMA, Stores, add, corrected, stock

pytestmark = pytest.mark.slow

RUNS: list[str] = []


def careless(db, context: ApplyContext, item: str) -> tuple[int, str]:
    RUNS.append(item)
    count, note = add(db, item), uuid.uuid4().hex
    db.execute("INSERT INTO idle VALUES (?)", [note])
    if item == "raises":
        raise KeyError(item)
    if item == "rejected":
        raise ProposalRejected(note)
    if item == "unrecorded":
        sqlite3.Cursor(db).execute(f"{SEEN}UPDATE stock SET count = count + 100")  # An extension could write so.
        db.has_extension = True
    if item.startswith("large"):
        db.executemany("INSERT INTO idle VALUES (?)", [[bytes(1 << 20)]] * int(item[5:]))
    if item == "long":
        db.executemany(
            "DELETE FROM idle WHERE 0 /* {} */".format("é" * (8 << 20)), [()]
        )  # Only its bytes are too many.
    return (sum(stock(db).values()) if item == "total" else count), note


def notes(db):
    return [note for (note,) in db.execute("SELECT note FROM idle WHERE rowid > 1")]


class Leaders(Stores):
    def __init__(self, nodes=3, apply=careless, **options):
        RUNS.clear()
        super().__init__(*[apply] * nodes, **options)

    def release(self, apply, apply_on=None, **arguments):
        return super().release(apply, apply_on=apply_on, **arguments)

    async def head(self):
        return self.nodes[await self.leader()]

    async def notes(self):
        first, *others = [await node.read(notes) for node in self.nodes.values()]
        assert others == [first] * len(others)
        return first

    async def mode(self):
        return (await self.ask(GetMachine())).admitted.apply_on


async def outcomes(node, *items, ids=()):
    """The items reach the leader together, and so have one trial."""
    calls = [node.propose(item, id=name) for item, name in itertools.zip_longest(items, ids)]
    return await asyncio.gather(*calls, return_exceptions=True)


@pytest.mark.parametrize("nodes", [1, 3])
@simulated
async def test_each_proposal_runs_once_whatever_is_restarted_or_added(nodes):
    async with Leaders(nodes) as fleet:
        told = [await fleet.nodes[name].propose("tea", id=name) for name in fleet.names]
        await fleet.restart(hand_over=False)
        fleet.programs["new"] = fleet.programs["n1"]
        await (await fleet.head()).add_member("new", await fleet.start_new("new"))
        again = [await fleet.nodes["new"].propose("tea", id=name) for name in fleet.names[:nodes]]
        assert [(each.result, each.index, True) for each in told] == [(e.result, e.index, e.replayed) for e in again]
        assert await fleet.notes() == [each.result[1] for each in told]
        assert (RUNS, fleet.copies) == (["tea"] * nodes, {})


@simulated
async def test_a_proposal_that_fails_costs_the_others_of_its_trial_nothing():
    async with Leaders() as fleet:
        node, items = await fleet.head(), ("tea", "raises", "rejected", "tea", "total")
        with capture_logs() as logs:
            told = await outcomes(node, *items, ids="abcde")
        assert [type(each) for each in told[1:3]] == [ProposalAbandoned, ProposalRejected]
        assert told[1].message == "nothing was changed, because apply raised KeyError: 'raises'"
        assert [told[at].result[0] for at in (0, 3, 4)] == [1, 2, 3]
        assert [each["exception"].split()[-1] for each in logs if each["event"] == "apply_raised"] == ["KeyError"]
        again = await outcomes(node, *items, ids="abcde")
        assert [each.message for each in again[1:3]] == [each.message for each in told[1:3]]
        assert (tuple(RUNS), await fleet.stocks()) == (items, {"tea": 2, "total": 1})
        assert "KeyError" in (await fleet.findings())["abandoned"]
        assert {each._started.server.staging.applier.rejected for each in fleet.nodes.values()} == {1}


@pytest.mark.parametrize("nodes", [1, 3])
@simulated
async def test_what_follows_an_entry_that_cannot_be_replayed_runs_again(nodes):
    async with Leaders(nodes) as fleet:
        node = await fleet.head()
        with capture_logs() as logs:
            first, failed, total = await outcomes(node, "tea", "unrecorded", "total", ids="abc")
            await pass_time(3)
        assert {each["event"] for each in logs if each["log_level"] == "warning"} == set()
        assert failed.message.startswith("nothing was changed, because its SQL could not be replayed: it has written")
        assert (total.result[0], RUNS) == (2, ["tea", "unrecorded", "total", "total"])
        assert not (await node.propose("milk", id="b")).replayed
        assert (await fleet.stocks(), fleet.copies) == ({"tea": 1, "total": 1, "milk": 1}, {})
        await fleet.restart()
        async with aclosing(fleet.nodes["n1"].entries()) as entries:
            seen = [await anext(entries) for _ in range(3)]
        assert [each.command for each in seen] == ["tea", "total", "milk"]
        assert [each.index for each in seen[:2]] == [first.index, total.index]


@simulated
async def test_an_id_that_is_repeated_or_expires_within_a_trial_has_the_effect_that_it_has_in_the_log():
    async with Leaders(retention=ProposalRetention(seconds=1)) as fleet:
        node = await fleet.head()
        first, second = await outcomes(node, "tea", "tea", ids="aa")
        assert (second.result, second.replayed, RUNS) == (first.result, True, ["tea"])
        await pass_time(2)
        told = await outcomes(node, "milk", "tea", "total", ids="bac")  # The first makes the node forget the second.
        assert not told[1].replayed
        assert sum((await fleet.stocks()).values()) == 4
        assert sorted(await fleet.notes()) == sorted(each.result[1] for each in (first, *told))


@simulated
async def test_an_entry_of_an_earlier_terms_trial_is_void():
    async with Leaders() as fleet:
        name, held = await fleet.leader(), []
        loop = fleet.nodes[name]._started.server.loop
        await fleet.nodes[name].propose("tea")
        propose = loop.propose_internal
        loop.propose_internal = lambda *call: held.append(call) if call[0] == 3 else propose(*call)
        asked = asyncio.ensure_future(fleet.nodes[name].propose("late"))
        await eventually_async(lambda: held)
        del loop.propose_internal
        await fleet.transfer_leadership(await fleet.follower())
        await fleet.transfer_leadership(name)
        for call in held:
            propose(*call)
        assert await fleet.notes() != [(await asked).result[1]]
        assert (RUNS, await fleet.stocks()) == (["tea", "late", "late"], {"tea": 1, "late": 1})


@simulated
async def test_the_proposals_of_a_deposed_leaders_trial_go_to_the_next_leader():
    async with Leaders() as fleet:
        name = await fleet.leader()
        await fleet.nodes[name].propose("tea")
        fleet.delay(name, 2)
        asked = asyncio.ensure_future(outcomes(fleet.nodes[name], "milk", "milk"))
        await eventually_async(lambda: len(RUNS) == 3)
        await fleet.transfer_leadership(await fleet.follower())
        assert sorted(each.result[0] for each in await asked) == [1, 2]
        assert await fleet.stocks() == {"tea": 1, "milk": 2}


@simulated
async def test_contexts_have_rising_indexes_and_the_time_that_the_sql_sees():
    def stamp(db, context: ApplyContext, item: str) -> tuple[int, int]:
        db.execute("INSERT INTO idle VALUES (strftime('%f'))")
        return context.index, context.time_ns

    async with Leaders(apply=stamp) as fleet:
        node = await fleet.head()
        fleet.delay(await fleet.leader(), 0.1)
        told = [*await outcomes(node, "a", "b"), await node.propose("c")]
        indexes = [each.result[0] for each in told]
        assert indexes == sorted(set(indexes))
        assert all(each.result[0] <= each.index for each in told)
        assert await fleet.notes() == [f"{each.result[1] // 10**6 % 60_000 / 1000:06.3f}" for each in told]


@simulated
async def test_an_entry_beyond_the_limit_rejects_only_its_proposal():
    async with Leaders(1) as fleet:
        told = await outcomes(await fleet.head(), "tea", "large17", "long", "total", "large15")
        assert ["16777216 bytes" in each.message for each in told[1:3]] == [True, True]
        assert (told[3].result[0], await fleet.stocks()) == (2, {"tea": 1, "total": 1, "large15": 1})


@simulated
async def test_a_client_cannot_send_a_recorded_entry():
    async with Leaders() as fleet, fleet.client() as client:
        node = await fleet.head()
        index = (await node.propose("tea")).index
        [entry] = node._started.server.raft.log.slice(index, index)
        assert entry.data.startswith(RECORDED_HEAD)
        assert decode_recorded(entry.data).base == 0
        with pytest.raises(CommandInvalid):
            await client._propose(entry.data, "", 5)


def stamp_all(db, context):
    db.execute("CREATE TABLE tokens (token)")
    db.executemany("INSERT INTO tokens VALUES (?)", {(uuid.uuid4().hex,) for _ in range(5)})
    RUNS.append("migration")


@simulated
async def test_a_migration_runs_once_and_a_failed_one_holds_the_version_back():
    async with Leaders() as fleet:
        await fleet.nodes["n1"].propose("tea")
        await fleet.deploy(fleet.release(careless, migrations=["DROP TABLE missing"]), *fleet.names)
        await pass_time(2)
        await fleet.nodes["n1"].propose("tea")
        assert (await fleet.findings())["migration-failed"].endswith(": OperationalError")
        await fleet.deploy(fleet.release(careless, migrations=[stamp_all, "DROP TABLE idle"]), *fleet.names)
        await fleet.reaches(3)
        await fleet.restart()
        reads = [node.read(lambda db: db.execute("SELECT * FROM tokens").fetchall()) for node in fleet.nodes.values()]
        assert len({tuple(await each) for each in reads}) == 1
        assert (RUNS.count("migration"), await fleet.findings(), fleet.copies) == (1, {}, {})


@pytest.mark.parametrize(("seconds", "migrations", "stays"), [(30, [], True), (90, [], False), (90, [stamp_all], True)])
@simulated
async def test_a_slow_trial_shows_as_a_lag_and_costs_the_leadership_only_if_it_may_hang(seconds, migrations, stays):
    async with Leaders(hold_version=True) as fleet:
        await fleet.nodes["n1"].propose("tea")
        await fleet.deploy(fleet.release(careless, migrations=migrations), *fleet.names)
        name = await fleet.leader()
        host, loop = fleet.nodes[name]._started.server.staging.host, asyncio.get_running_loop()
        try_out = host.try_out
        host.try_out = lambda trial, done: try_out(trial, lambda tried: loop.call_later(seconds, done, tried))
        work = fleet.ask(UpgradeMachine()) if migrations else fleet.nodes[name].propose("tea", timeout_s=200)
        asked = asyncio.ensure_future(work)
        await pass_time(20)
        assert "behind the log" in fleet.nodes[name]._started.server.health.findings()[0].message
        await asked
        await pass_time(seconds)
        assert (await fleet.leader() == name) == stays
        assert (await fleet.stocks(), fleet.nodes[name].status.machine_version) == (
            {"tea": 2 - len(migrations)},
            1 + len(migrations),
        )


@simulated
async def test_a_proposal_that_is_slow_on_every_leader_succeeds_in_the_end():
    async with Leaders() as fleet:
        loop = asyncio.get_running_loop()
        for node in fleet.nodes.values():
            host = node._started.server.staging.host
            host.try_out = lambda trial, done, run=host.try_out: run(trial, lambda end: loop.call_later(70, done, end))
        assert (await fleet.nodes["n1"].propose("tea", id="a", timeout_s=400)).result[0] == 1


@simulated
async def test_a_lone_node_goes_on_after_a_trial_without_file_descriptors():
    def starving(db, context: ApplyContext, item: str) -> int:
        RUNS.append(item)
        if RUNS == ["tea", "milk"]:
            raise OSError(errno.EMFILE, "Too many open files")
        return add(db, item)

    async with Leaders(1, starving) as fleet:
        await fleet.nodes["n1"].propose("tea")
        await pass_time(2)
        await fleet.nodes["n1"].propose("milk")
        assert (await fleet.stocks(), RUNS) == ({"tea": 1, "milk": 1}, ["tea", "milk", "milk"])


@simulated
async def test_a_recorded_entry_is_not_skipped():
    async with Leaders(1) as fleet:
        fleet.nodes["n1"]._started.server.staging.applier.skip_entries = frozenset(range(100))
        assert [(await fleet.nodes["n1"].propose("tea")).result[0] for _ in range(2)] == [1, 2]


@simulated
async def test_the_queue_of_a_slow_leader_is_bounded():
    async with Leaders() as fleet:
        name = await fleet.leader()
        node, sequencer = fleet.nodes[name], fleet.nodes[name]._started.server.verdicts.sequencer
        fleet.delay(name, 0.5)
        for _ in range(5):
            await node.propose("tea")
        asked = []
        for _ in range(100):
            asked.append(asyncio.ensure_future(node.propose("tea", timeout_s=600)))
            await pass_time(0.005)
            assert len(sequencer._queue) < 20
        assert len({each.result[0] for each in await asyncio.gather(*asked)}) == 100


def shouting(db, context: ApplyContext, item: str) -> tuple[int, str]:
    db.execute("INSERT INTO idle VALUES (shout(?))", [item])
    return 0, ""


@pytest.mark.parametrize("down", [[], ["n3"]])
@simulated
async def test_what_only_the_leader_can_replay_is_never_acknowledged(down):
    async with Leaders() as fleet:
        await fleet.nodes["n1"].propose("tea")
        await fleet.deploy(
            fleet.release(shouting, on_connect=lambda db: db.create_function("shout", 1, str.upper)), "n1"
        )
        await fleet.transfer_leadership("n1")
        await fleet.stop(*down)
        # The leader gives way, so the caller tries again, and the next leader has the earlier release.
        assert (await fleet.nodes["n2"].propose("milk", id="a", timeout_s=60)).result[0] == 1
        await fleet.copied("n1")
        assert (await fleet.findings())["abandoned"].endswith("its SQL could not be replayed")
        assert (await fleet.stocks(), len(await fleet.notes())) == ({"tea": 1, "milk": 1}, 2)


@simulated
async def test_a_leader_takes_no_proposals_while_no_majority_could_replay_them():
    async with Leaders() as fleet:
        await fleet.transfer_leadership("n1")
        await fleet.stop("n3")
        resume = fleet.delay("n2", 60)
        await fleet.nodes["n1"].propose("tea")
        await pass_time(1)
        with pytest.raises(Busy, match="too few voters"):
            await fleet.nodes["n1"].propose("milk", timeout_s=5)
        resume()
        await fleet.nodes["n1"].propose("milk", timeout_s=120)
        assert RUNS == ["tea", "milk"]


@simulated
async def test_an_edited_follower_loses_a_tie():
    async with Leaders() as fleet:
        await fleet.transfer_leadership("n1")
        await fleet.nodes["n1"].propose("tea")
        await pass_time(5)
        await fleet.stop("n3")
        fleet.alter("n2", "UPDATE stock SET count = 100")
        assert (await fleet.nodes["n1"].propose("tea")).result[0] == 2
        await fleet.copied("n2")
        assert await fleet.stocks() == {"tea": 2}


@pytest.mark.parametrize("nodes", [2, 3])
@simulated
async def test_files_that_are_each_edited_in_another_way_tie_and_are_not_split(nodes):
    async with Leaders(nodes) as fleet:
        await fleet.transfer_leadership("n1")
        await fleet.nodes["n1"].propose("tea")
        await pass_time(5)
        for price, name in enumerate(fleet.names, 100):
            fleet.alter(name, f"UPDATE stock SET count = {price}")
        await fleet.nodes["n1"].propose("milk", id="a", timeout_s=100)
        await pass_time(30)
        assert (await fleet.stocks())["tea"] in (100, 101, 102)
        assert list(await fleet.findings()) == ["overruled"]


# -- keeping the trial ------------------------------------------------------------------------------


@pytest.mark.parametrize(("nodes", "replayed"), [(1, {"n1": 3}), (3, {"n2": 3, "n3": 3})])
@simulated
async def test_a_leader_commits_its_trial_if_others_replay_it(nodes, replayed, monkeypatch):
    counts, replay = Counter(), machine.replay
    monkeypatch.setattr(machine, "replay", lambda db, script: (counts.update([db.path.stem]), replay(db, script)))
    async with Leaders(nodes) as fleet:
        await fleet.transfer_leadership("n1")
        await outcomes(fleet.nodes["n1"], "tea", "rejected", "tea", "total")
        assert (await fleet.stocks(), counts) == ({"tea": 2, "total": 1}, replayed)


@simulated
async def test_a_kept_trial_that_is_never_committed_leaves_nothing():
    async with Leaders() as fleet:
        await fleet.transfer_leadership("n1")
        await fleet.nodes["n1"].propose("tea")
        fleet.partition("n1")
        asked = asyncio.ensure_future(fleet.nodes["n1"].propose("lost", timeout_s=1))
        await eventually_async(lambda: "lost" in RUNS)
        assert await fleet.nodes["n1"].read(stock, consistency="stale") == {"tea": 1}
        writer = fleet.machines["n1"]._database.writer
        assert writer.in_transaction
        await fleet.nodes["n1"].snapshot()
        assert not writer.in_transaction  # It would hold the lock, and keep the file from shrinking.
        await asyncio.gather(asked, return_exceptions=True)
        await fleet.nodes["n2"].propose("milk", id="a")
        fleet.heal()
        assert (await fleet.stocks(), fleet.copies) == ({"tea": 1, "milk": 1}, {})


# -- damage -----------------------------------------------------------------------------------------


@simulated
async def test_a_leader_whose_file_was_edited_runs_nothing():
    async with Leaders() as fleet:
        name = await fleet.leader()
        await fleet.nodes[name].propose("tea")
        await pass_time(5)
        fleet.alter(name, "UPDATE stock SET count = 100")
        assert (await fleet.nodes[name].propose("total")).result[0] == 2
        await fleet.copied(name)
        assert await fleet.stocks() == {"tea": 1, "total": 1}


FILL = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 60000) INSERT INTO idle SELECT i FROM n"


def filling(db, context: ApplyContext, item: str) -> int:
    """The scan needs several seconds for the first table."""
    if item == "fill":
        db.execute(FILL)
    add(db, item)
    return stock(db)["fill"]


@simulated
async def test_a_restart_does_not_make_a_node_forget_an_edit():
    async with Leaders(apply=filling) as fleet:
        await fleet.transfer_leadership("n1")
        await fleet.nodes["n1"].propose("fill")
        fleet.alter("n2", "UPDATE stock SET count = 100")
        await fleet.nodes["n1"].propose("tea")
        await fleet.nodes["n2"].read(stock)
        await fleet.restart("n2")
        await fleet.nodes["n2"].read(stock)
        await fleet.nodes["n1"].transfer_leadership("n2")
        assert (await fleet.nodes["n2"].propose("milk", id="a")).result == 1


@pytest.mark.parametrize("is_killed", [False, True])
def test_an_edit_of_an_idle_file_is_noticed_after_a_restart(is_killed, tmp_path):
    (folder := tmp_path / "running").mkdir()
    with opened(folder / "db") as first:
        batch(first, "INSERT INTO t VALUES (1, 1)")
        first._notice_edit()
        first._database.empty_wal()
        with closing(sqlite3.connect(folder / "db")) as db, db:
            db.execute("UPDATE t SET v = 2")
        if is_killed:
            first._tidy(erases=False)
            folder = shutil.copytree(folder, tmp_path / "killed")
    with opened(folder / "db") as second:
        assert (second._notice_edit(), second._notice_edit()) == (True, False)


@simulated
async def test_writes_pause_only_briefly_after_a_foreign_checkpoint_on_every_node():
    async with Leaders(apply=filling) as fleet:
        await fleet.nodes["n1"].propose("fill")
        await pass_time(1)
        for name in fleet.names:
            fleet.alter(name, "PRAGMA wal_checkpoint(TRUNCATE)")
        node = await fleet.head()
        began = node.status.applied_index
        assert (await node.propose("tea", timeout_s=3)).index > began + 30


async def test_an_edited_node_gives_no_copy_of_its_state_until_a_scan_has_compared_it(tmp_path):
    async with Leaders() as fleet:
        node = await fleet.head()
        await node.propose("tea")
        record = node._started.server.verdicts.lookahead
        await eventually_async(lambda: record.record.compared_index)
        fleet.alter(node.status.node_id, "PRAGMA wal_checkpoint(TRUNCATE)")
        with pytest.raises(SnapshotFailed, match="no scan has compared it"):
            await node.backup(tmp_path / "early")
        await eventually_async(lambda: not node._started.server.verdicts.checker.awaits_scan)
        await node.backup(tmp_path / "later")
        assert [each.name for each in tmp_path.iterdir()] == ["later"]


@pytest.mark.parametrize("nodes", [1, 3])
@simulated
async def test_work_goes_on_after_the_same_edit_on_every_node(nodes):
    async with Leaders(nodes) as fleet:
        await fleet.nodes["n1"].propose("tea")
        await pass_time(5)
        for name in fleet.names:
            fleet.alter(name, "UPDATE stock SET count = 100")
        assert (await fleet.nodes["n1"].propose("total")).result[0] == 101
        assert (await fleet.findings(), fleet.copies) == ({}, {})


# -- switching --------------------------------------------------------------------------------------


def plain(db, context: ApplyContext, item: str) -> tuple[int, str]:
    RUNS.append(item)
    return add(db, item), ""


async def rolled_out(fleet, release):
    """Restart the nodes one by one under load. Returns how many proposals were acknowledged."""
    count, stops = 0, asyncio.Event()

    async def load():
        nonlocal count
        async with fleet.client() as client:
            while not stops.is_set():
                await client.propose("tea", id=str(uuid.uuid4()), timeout_s=60)
                count += 1
                await pass_time(0.01)

    loads = asyncio.gather(*(load() for _ in range(4)))
    for name in fleet.names:
        await fleet.deploy(release, name)
        await pass_time(0.5)
    stops.set()
    await loads
    return count


@simulated
async def test_a_cluster_switches_when_its_last_member_asks_and_a_new_member_runs_no_old_entry():
    async with Leaders(apply=plain) as fleet:
        await fleet.nodes["n1"].propose("tea")
        await fleet.deploy(fleet.release(plain, "all"), "n1", "n2")
        await fleet.transfer_leadership("n1")
        await fleet.nodes["n1"].propose("tea")
        assert (await fleet.mode(), RUNS) == ("leader", ["tea"] * 2)
        count = 2 + await rolled_out(fleet, fleet.release(plain, "all"))
        assert await fleet.mode() == "all"
        count += await rolled_out(fleet, fleet.release(plain))
        assert (await fleet.mode(), await fleet.stocks(), fleet.copies) == ("leader", {"tea": count}, {})
        await pass_time(5)
        RUNS.clear()
        fleet.programs["new"] = fleet.release(careless)
        await (await fleet.head()).add_member("new", await fleet.start_new("new"))
        assert (await fleet.stocks(), RUNS) == ({"tea": count}, [])


@pytest.mark.parametrize(("of_machine", "of_node"), [({"compare": False}, {}), ({}, {"on_error": "stop"})])
@simulated
async def test_options_of_the_other_mode_imply_it(of_machine, of_node):
    fleet = Leaders(**of_node)
    fleet.programs = dict.fromkeys(fleet.programs, fleet.release(plain, **of_machine))
    async with fleet:
        await fleet.nodes["n1"].propose("tea")
        assert (await fleet.stocks(), RUNS, await fleet.mode()) == ({"tea": 1}, ["tea"] * 3, "all")


@simulated
async def test_a_new_cluster_has_the_mode_while_a_founder_is_absent():
    fleet = Leaders()
    async with fleet:
        await fleet.stop("n3")
        await fleet.nodes["n1"].propose("tea")
        await fleet.start("n3")
        assert (len(await fleet.notes()), RUNS) == (1, ["tea"])


@pytest.mark.parametrize("keeps_leader", [True, False])
@simulated
async def test_split_replicas_switch_with_the_choice_of_a_state(keeps_leader):
    fleet = Leaders()
    fleet.programs = dict.fromkeys(fleet.programs, fleet.release(careless, "all"))
    async with fleet:
        await fleet.nodes["n1"].propose("tea")
        remedies = {each.cause: each.remedy for each in (await fleet.head())._started.server.health.findings()}
        assert 'apply_on="leader"' in remedies["split"]
        await fleet.deploy(fleet.release(careless), *fleet.names)
        await fleet.nodes["n1"].propose("tea")
        assert (await fleet.mode(), "switch-waits" in await fleet.findings()) == ("all", True)
        kept = await (fleet.leader() if keeps_leader else fleet.follower())
        await pass_time(1)
        node, told = await fleet.head(), []
        loop = node._started.server.loop
        append = loop.propose_internal

        def append_and_propose(kind, data, sink, keys):
            append(kind, data, sink, keys)
            if data and b'"keep"' in data[0]:  # This proposal follows before the choice is committed.
                told.append(asyncio.ensure_future(node.propose("milk", id="a", timeout_s=60)))

        loop.propose_internal = append_and_propose
        await fleet.ask(KeepState(kept))
        await told[0]
        await pass_time(10)
        assert (await fleet.mode(), await fleet.stocks()) == ("leader", {"tea": 2, "milk": 1})
        assert len(await fleet.notes()) == 3
        record = node._started.server.verdicts.lookahead.record
        assert (RUNS.count("milk"), record.switch_index) == (1, record.split_index + 1)
        assert not {"split", "switch-waits"} & (await fleet.findings()).keys()


# -- settings and tools -----------------------------------------------------------------------------


@pytest.mark.parametrize("options", [{"apply_on": "Leader"}, {"apply_on": "leader", "compare": False}])
def test_options_that_do_not_fit_are_refused(options, tmp_path):
    with pytest.raises(ConfigurationError, match="apply_on"):
        SqliteMachine(tmp_path / "db", schema=SCHEMA, apply=corrected, **options)


@simulated
async def test_stopping_at_an_error_is_refused():
    fleet = Leaders(1, on_error="stop")
    fleet.programs = {"n1": fleet.release(careless, "leader")}
    with pytest.raises(ConfigurationError, match="apply_on"):
        async with fleet:
            pass


def checked(path):
    return SqliteMachine(path, schema=SCHEMA, apply=careless, migrations=[stamp_all])


def test_the_check_accepts_chance():
    check_state_machine(checked, ["tea", "rejected", "total"], earlier={1: ["tea"]})


@pytest.mark.parametrize(
    ("item", "cause"), [("raises", "KeyError"), ("unrecorded", "other rows"), ("long", "limit is")]
)
def test_the_check_finds_what_a_cluster_would_not_apply(item, cause):
    with pytest.raises(StateMachineFaulty, match=f"proposal 2 .*{cause}"):
        check_state_machine(checked, ["tea", item], other_processes=False)
