"""A node with a damaged file serves nothing, gives its state to nobody, and fetches a copy."""

import asyncio
import random
import shutil

import pytest

from fencepost import ApplyContext, FencepostError, NoLeader
from fencepost.base.errors import StorageCorrupt
from fencepost.machines.sqlite import inspector, machine
from fencepost.machines.verdicts import scans

from ...embedded.damage import PAGE, contents, flip, zero
from ...embedded.upgrades import cli
from ...waiting import eventually_async
from ..disk.support import pass_time, simulated
from .support import Stores, add, stock

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("either_mode")]

ITEMS = {f"item-{number}-".ljust(100, "x"): 1000 + number for number in range(300)}
TARGET = list(ITEMS)[150]


def apply(db, context: ApplyContext, item: str) -> int:
    if item == "fill":
        return db.executemany("INSERT INTO stock VALUES (?, ?)", ITEMS.items()).rowcount
    return add(db, item)


async def filled(fleet):
    """The rows are in the main files, and in no cache."""
    await fleet.nodes["n1"].propose("fill")
    await fleet.stocks()
    await fleet.restart()
    await pass_time(3)


def zero_target(fleet, name):
    """Both the row and its entry in the index."""
    data = contents(path := fleet.folder / f"{name}.state")
    for offset in (data.index(TARGET.encode()), data.rindex(TARGET.encode())):
        zero(path, offset)


@pytest.fixture
def without_scans(monkeypatch):
    monkeypatch.setattr(scans.Scans, "_begin_if_due", lambda self: None)


@pytest.mark.usefixtures("without_scans")
@pytest.mark.parametrize("name", ["n1", "n2"])
@pytest.mark.parametrize("met_by", ["command", "query", "backup", "start"])
@simulated
async def test_a_node_that_meets_damage_is_repaired(name, met_by):
    async with Stores(apply, apply, apply) as fleet:
        await filled(fleet)
        await fleet.transfer_leadership("n1")
        zero_target(fleet, name)
        if met_by == "query":
            with pytest.raises(StorageCorrupt):
                await fleet.nodes[name].read(stock)
        elif met_by == "backup":
            with pytest.raises(FencepostError, match="is damaged"):
                await fleet.nodes[name].backup(fleet.folder / "backup")
            assert not (fleet.folder / "backup").exists()
        elif met_by == "start":
            await fleet.restart(name)
        item = TARGET if met_by == "command" else "tea"
        result = (await fleet.nodes["n1"].propose(item, id="a")).result
        await fleet.copied(name)
        assert result == ITEMS.get(item, 0) + 1
        assert await fleet.stocks() == ITEMS | {item: result}
        await fleet.nodes[name].backup(fleet.folder / "backup")
        await pass_time(3)
        assert (fleet.copies, await fleet.findings()) == ({name: 1}, {})


@pytest.mark.usefixtures("without_scans")
@simulated
async def test_a_damaged_node_is_reported_and_serves_nothing_also_after_a_restart(monkeypatch):
    monkeypatch.setattr(inspector, "SCRUB_BYTES", 0)
    async with Stores(apply, apply, apply) as fleet:
        await filled(fleet)
        fleet.partition("n3")
        zero_target(fleet, "n3")
        with pytest.raises(StorageCorrupt):
            await fleet.nodes["n3"].read(stock, consistency="stale")
        for _ in range(2):
            await pass_time(1)
            status = fleet.nodes["n3"].status
            assert ("n3.state is damaged" in status.stalled, status.ready) == (True, False)
            with pytest.raises(NoLeader):
                await fleet.nodes["n3"].read(lambda db: 1, consistency="stale", timeout_s=1)
            await fleet.restart("n3")
        fleet.heal()
        await fleet.copied("n3")
        assert await fleet.stocks() == ITEMS


@pytest.mark.usefixtures("without_scans")
@simulated
async def test_a_leader_finds_its_flipped_bit_before_a_follower_gets_it():
    async with Stores(apply, apply, apply, retained_entries=0) as fleet:
        await filled(fleet)
        await fleet.transfer_leadership("n1")
        await leave_behind(fleet, "n2")
        flip(path := fleet.folder / "n1.state", contents(path).index(TARGET.encode()) + 50)
        await fleet.start("n2")
        await fleet.copied("n1")
        await fleet.copied("n2")
        assert (await fleet.stocks(), fleet.copies) == (ITEMS | {"tea": 3}, {"n1": 1, "n2": 1})


async def test_if_every_voter_is_damaged_the_health_check_fails_and_a_backup_helps():
    async with Stores(apply, apply) as fleet:
        await fleet.nodes["n1"].propose("fill")
        await fleet.stocks()
        await fleet.nodes["n1"].backup(backup := fleet.folder / "backup")
        await fleet.stop(*fleet.names, hand_over=False)
        for name in fleet.names:
            zero_target(fleet, name)
        await fleet.start()
        await eventually_async(lambda: any(node.status.role == "leader" for node in fleet.nodes.values()))
        output = await cli(fleet, "check", "health", "--strict", exits=8)
        assert ".state is damaged" in output
        assert "so put the machine's current files back, or restore a backup" in output
        await fleet.stop(*fleet.names, hand_over=False)
        nodes = ",".join(f"{name}={fleet.settings_of(name).peer}" for name in fleet.names)
        for name in fleet.names:
            shutil.rmtree(fleet.folder / name)
            await cli(fleet, "snapshot", "restore", backup, fleet.folder / name, "--node", name, "--nodes", nodes)
        await fleet.start()
        assert await fleet.stocks() == ITEMS


STALE_INDEX = """CREATE TABLE notes (id INTEGER PRIMARY KEY, text); INSERT INTO notes VALUES (1, 'green tea');
CREATE VIRTUAL TABLE words USING fts5(text, content=notes, content_rowid=id);
INSERT INTO words (words) VALUES ('rebuild');
INSERT INTO words (words, rowid, text) VALUES ('delete', 1, 'black tea'); DELETE FROM notes"""
RANKED = "SELECT rowid FROM words('green') ORDER BY rank"


def running(db, context: ApplyContext, sql: str) -> None:
    db.executescript(sql)


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("apply_on", ["all", "leader"])
@simulated
async def test_a_stale_full_text_index_costs_one_request_although_sqlite_calls_it_damage(nodes, apply_on):
    fleet = Stores(*[running] * nodes)
    fleet.programs = dict.fromkeys(fleet.programs, fleet.release(running, apply_on=apply_on))
    async with fleet:
        first = fleet.nodes["n1"]
        await first.propose(STALE_INDEX)
        for node in fleet.nodes.values():
            with pytest.raises(StorageCorrupt, match="cannot read"):
                await node.read(lambda db: db.execute(RANKED).fetchall())
        commands = ["INSERT INTO stock VALUES ('before', 1)", RANKED, "INSERT INTO stock VALUES ('after', 1)"]
        results = await asyncio.gather(
            *(first.propose(each, id=each[-20:]) for each in commands), return_exceptions=True
        )
        assert [type(each).__name__ for each in results] == ["Applied", "ProposalAbandoned", "Applied"]
        await pass_time(3)
        assert (await fleet.stocks(), fleet.copies) == ({"before": 1, "after": 1}, {})
        assert set(await fleet.findings()) == {"abandoned"}


@simulated
async def test_a_node_that_is_offered_only_damaged_copies_says_so(monkeypatch):
    """A leader of an earlier release does not check its file."""
    async with Stores(apply, apply, apply, retained_entries=0) as fleet:
        await filled(fleet)
        await leave_behind(fleet, "n2")
        with monkeypatch.context() as patch:
            patch.setattr(
                machine, "blanked", lambda chunks: (each[: 3 * PAGE].ljust(len(each), b"\0") for each in chunks)
            )
            await fleet.start("n2")
            await pass_time(3)
            assert "n2 is stalled: the copy for" in (await fleet.findings())["node-stalled"]
            assert not fleet.copies
        await fleet.copied("n2")
        assert await fleet.stocks() == ITEMS | {"tea": 3}


async def leave_behind(fleet, name):
    await fleet.stop(name)
    for _ in range(3):
        await fleet.nodes[await fleet.leader()].propose("tea")
    for node in fleet.nodes.values():
        await node.read(stock, timeout_s=30)
        await node.snapshot()


@simulated
async def test_the_only_voter_stops_and_keeps_its_file():
    async with Stores(apply) as fleet:
        await filled(fleet)
        zero_target(fleet, "n1")
        with pytest.raises(StorageCorrupt):
            await fleet.nodes["n1"].read(stock)
        [error] = await fleet.failures()
        assert (error.code, error.next_step[:16]) == ("STORAGE_CORRUPT", "restore a backup")
        before = contents(fleet.folder / "n1.state")
        with pytest.raises(StorageCorrupt):
            await fleet.start()
        assert contents(fleet.folder / "n1.state") == before


@pytest.mark.parametrize("seed", [0, 1, 2, *(pytest.param(seed, marks=pytest.mark.endure) for seed in range(3, 100))])
@simulated
async def test_damage_anywhere_reaches_no_other_node_and_is_repaired(monkeypatch, seed):
    """The damaged node runs, is stopped or leads, and in half of the trials another node needs a copy."""
    monkeypatch.setattr(scans, "SCAN_EVERY_NS", 20 * 10**9)
    draw = random.Random(seed)
    victim, other = draw.sample(["n1", "n2", "n3"], 2)
    async with Stores(apply, apply, apply, retained_entries=0) as fleet:
        await filled(fleet)
        expected = dict(ITEMS)
        if draw.random() < 0.7:
            await fleet.transfer_leadership(victim)
        if draw.random() < 0.5:
            await leave_behind(fleet, other)
            expected["tea"] = 3
        if draw.random() < 0.5:
            await fleet.stop(victim, hand_over=False)
        offset = draw.randrange((path := fleet.folder / f"{victim}.state").stat().st_size)
        flip(path, offset, draw.randrange(8)) if draw.random() < 0.6 else zero(path, offset)
        print(f"{victim} is damaged in page {offset // PAGE + 1}")
        await fleet.start()
        for number, item in enumerate(draw.sample(list(ITEMS), 5)):
            expected[item] += 1
            proposed = await fleet.nodes[other].propose(item, id=str(number), timeout_s=60)
            assert proposed.result == expected[item]
        for _ in range(25):
            for name, node in fleet.nodes.items():
                if name != victim:
                    assert await node.read(stock, timeout_s=60) == expected
            await pass_time(1)
        await eventually_async(lambda: all(node.status.ready for node in fleet.nodes.values()))
        assert (await fleet.stocks(), await fleet.findings()) == (expected, {})
        for node in fleet.nodes.values():
            assert await node.read(lambda db: db.execute("SELECT * FROM pragma_integrity_check").fetchall()) == [
                ("ok",)
            ]


@pytest.mark.usefixtures("without_scans")
@pytest.mark.parametrize(("voters", "down"), [(3, ["n3"]), (3, []), (2, [])])
@pytest.mark.parametrize("name", ["n1", "n2"])
@simulated
async def test_the_checksums_name_the_node_whose_bit_has_flipped(monkeypatch, caplog, name, voters, down):
    monkeypatch.setattr(inspector, "SCRUB_BYTES", PAGE)
    async with Stores(*[apply] * voters) as fleet:
        await filled(fleet)
        await fleet.transfer_leadership("n1")
        await fleet.stop(*down)
        path = fleet.folder / f"{name}.state"
        flip(path, contents(path).index(TARGET.encode() + ITEMS[TARGET].to_bytes(2)) + len(TARGET), bit=6)
        assert (await fleet.nodes["n1"].propose(TARGET, id="a")).result == ITEMS[TARGET] + 1
        await fleet.copied(name)
        await fleet.start()
        await pass_time(2)
        # What a leader has computed from the wrong value is abandoned, and the repeat of its id then succeeds.
        expected = ["abandoned"] if fleet.apply_on is None and name == "n1" else []
        assert ((await fleet.stocks())[TARGET], list(await fleet.findings())) == (ITEMS[TARGET] + 1, expected)
        is_outvoted_at_once = expected and voters - len(down) == 3
        assert ("the cluster has abandoned it" if is_outvoted_at_once else "does not have its checksum") in caplog.text


@pytest.mark.usefixtures("without_scans")
@simulated
async def test_a_damaged_node_that_loses_to_a_copy_does_not_claim_to_have_been_right():
    async with Stores(apply, apply, apply) as fleet:
        await filled(fleet)
        await fleet.transfer_leadership("n1")
        fleet.alter("n3", "UPDATE stock SET count = 0")
        await fleet.nodes["n1"].propose(next(iter(ITEMS)))
        await fleet.copied("n3")
        path = fleet.folder / "n2.state"
        flip(path, contents(path).index(TARGET.encode() + ITEMS[TARGET].to_bytes(2)) + len(TARGET), bit=6)
        await fleet.nodes["n1"].propose(TARGET)
        await fleet.copied("n2")
        await pass_time(7)
        assert await fleet.findings() == {}
