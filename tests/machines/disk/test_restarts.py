"""A machine on disk goes on from its files, if they fit the log."""

import asyncio
import errno
import shutil

import pytest

from fencepost import CommandInvalid, Node, ProposalRejected, StateMismatch, StorageError

from ...cli.running import run
from ...embedded.support import Counters
from .support import EMPTY, accounts, deposit, pass_time, simulated


@pytest.mark.parametrize("loses_power", [False, True])
@simulated
async def test_a_restart_applies_only_what_the_files_lack_and_repeats_first_results(loses_power):
    async with accounts(1, retained_entries=100) as cluster:
        files = cluster.files["n1"]

        async def propose_all(*names):
            return [
                str(getattr(outcome, "message", None) or outcome.result)
                for name in names
                for outcome in await asyncio.gather(
                    cluster.nodes["n1"].propose(5, id=name),
                    cluster.nodes["n1"].propose(-99, id=f"too-much-{name}"),
                    return_exceptions=True,
                )
            ]

        first = await propose_all("a")
        await cluster.nodes["n1"].snapshot()
        first += await propose_all("b")
        await cluster.stop("n1")
        assert "snapshot" not in files.calls
        files.calls.clear()
        if loses_power:
            files.written = files.synced
        await cluster.start()
        assert await propose_all("a", "b") == first == ["5", "only 5 left", "10", "only 10 left"]
        assert await cluster.nodes["n1"].read(int) == 10
        assert files.calls.count("apply") == (2 if loses_power else 0)


@simulated
async def test_subscribers_never_see_a_rejected_command_also_after_a_restart():
    async with accounts(1, retained_entries=100) as cluster:
        for cents in (1, 2):
            await cluster.nodes["n1"].snapshot()
            with pytest.raises(ProposalRejected):
                await cluster.nodes["n1"].propose(-99)
            await cluster.nodes["n1"].propose(cents)
        await cluster.restart()
        node = cluster.nodes["n1"]
        balance, index = await node.read_with_index(int)
        await node.propose(4)
        entries = node.entries()
        assert [(await anext(entries)).command for _ in range(3)] == [1, 2, 4]
        assert (balance, (await anext(node.entries(index + 1))).command) == (3, 4)


@simulated
async def test_bookmarks_are_deleted_once_a_snapshot_covers_them(monkeypatch):
    monkeypatch.setattr("fencepost.machines.hosts.disk.trimming.BOOKMARK_BYTES_MAX", 1000)
    async with accounts(1) as cluster:
        await deposit(cluster.nodes["n1"], 200)
        assert len(cluster.files["n1"].written[1]) < 50


@pytest.mark.slow
@simulated
async def test_digests_agree_over_a_replay_and_a_node_whose_files_differ_takes_a_copy():
    async with accounts(3) as cluster:
        leader, name = cluster.nodes[await cluster.leader()], await cluster.follower()
        await asyncio.gather(*[leader.propose(1) for _ in range(1100)])
        assert await cluster.nodes[name].read(int) == 1100
        await cluster.restart(name)
        await pass_time(12)
        assert await cluster.nodes[name].read(int) == 1100
        cluster.machines[name].balance += 1
        await asyncio.gather(*[leader.propose(1) for _ in range(1000)])
        await pass_time(2)
        assert await cluster.nodes[name].read(int) == 2100
        assert [each.calls.count("restore") for each in cluster.files.values()] == [
            each == name for each in cluster.names
        ]
        assert leader._started.server.health.findings() == []


@pytest.mark.parametrize(
    ("cluster_id", "why"), [("other", "belongs to cluster 'test'"), ("test", "with another data directory")]
)
@simulated
async def test_files_of_another_history_are_refused_untouched(cluster_id, why):
    async with accounts(1) as first:
        await first.nodes["n1"].propose(5)
    written = first.files["n1"].written
    second = accounts(1, first.files, cluster_id=cluster_id)
    with pytest.raises(StateMismatch, match=why):
        await second.start()
    assert (first.files["n1"].written, first.files["n1"].calls[-2:]) == (written, ["close", "close"])
    first.files.clear()
    async with second:
        assert (await second.nodes["n1"].propose(1)).result == 1


@simulated
async def test_a_sole_voter_refuses_to_start_until_its_files_are_back():
    async with accounts(1) as cluster:
        await deposit(cluster.nodes["n1"], 5)
        await cluster.nodes["n1"].snapshot()
        await cluster.stop("n1")
        files = cluster.files.pop("n1")
        with pytest.raises(StateMismatch, match="is missing, and no other voter has it"):
            await cluster.start()
        cluster.files["n1"] = files
        await cluster.start()
        assert await cluster.nodes["n1"].read(int) == 5


@pytest.mark.parametrize("method", ["apply", "commit", "sync"])
@simulated
async def test_a_full_disk_stops_the_node_and_loses_nothing(method):
    def full():
        raise OSError(errno.ENOSPC, "No space left on device")

    async with accounts(1, snapshot_entries=1) as cluster:
        await cluster.leader()
        cluster.files["n1"].hooks[method] = full
        await asyncio.gather(cluster.nodes["n1"].propose(5, id="a"), return_exceptions=True)
        await asyncio.gather(cluster.nodes["n1"].snapshot(), return_exceptions=True)
        with pytest.raises(StorageError) as raised:
            await cluster.nodes["n1"].stopped()
        assert (raised.value.code, "skip_entries" in str(raised.value)) == ("STORAGE_FULL", False)
        cluster.files["n1"].hooks.clear()
        cluster.files["n1"].written = EMPTY
        await cluster.restart()
        assert (await cluster.nodes["n1"].propose(5, id="a")).replayed
        assert await cluster.nodes["n1"].read(int) == 5


@pytest.mark.slow
async def test_files_that_are_ahead_of_an_older_copy_of_the_directory_are_refused(tmp_path):
    async with accounts(1, folder=tmp_path) as cluster:
        await cluster.nodes["n1"].propose(5)
        await cluster.stop("n1")
        shutil.copytree(tmp_path / "n1", tmp_path / "old")
        await cluster.start()
        await cluster.nodes["n1"].propose(5)
    shutil.rmtree(tmp_path / "n1")
    (tmp_path / "old").rename(tmp_path / "n1")
    with pytest.raises(StateMismatch, match="is ahead of the log"):
        await cluster.start()
    assert cluster.files["n1"].written[0] == 10


@pytest.mark.slow
async def test_a_backup_restores_the_state_and_its_ids_but_never_over_the_old_files(tmp_path):
    directory, backup = str(tmp_path / "n1"), str(tmp_path / "backup")
    async with accounts(1, folder=tmp_path) as cluster:
        await cluster.nodes["n1"].propose(5, id="a")
        await cluster.nodes["n1"].backup(backup)
        await cluster.nodes["n1"].propose(5)
        await cluster.nodes["n1"].snapshot()
        assert cluster.files["n1"].calls.count("release") == 1
    offline = await asyncio.to_thread(run, "snapshot", "save", str(tmp_path / "offline"), "--data-dir", directory)
    assert "SNAPSHOT_FAILED" in offline.stderr
    assert not (tmp_path / "offline").exists()
    shutil.rmtree(directory)
    restored = await asyncio.to_thread(run, "snapshot", "restore", backup, directory)
    assert (restored.exit_code, "move them away first" in " ".join(restored.stdout.split())) == (0, True)
    with pytest.raises(StorageError, match="is of a state machine on disk"):
        await Node(cluster.settings_of("n1"), Counters()).__aenter__()
    with pytest.raises(StateMismatch, match="belongs to incarnation 1"):
        await cluster.start()
    assert cluster.files.pop("n1").written[0] == 10
    async with cluster:
        assert (await cluster.nodes["n1"].propose(5, id="a")).replayed
        assert await cluster.nodes["n1"].read(int) == 5


@pytest.mark.slow
async def test_a_forced_recovery_goes_on_with_the_survivors_files(tmp_path):
    async with accounts(3, folder=tmp_path) as cluster:
        for name in "ab":
            await cluster.nodes["n1"].snapshot()
            await cluster.nodes["n1"].propose(5, id=name)
            await cluster.nodes["n1"].read(int)
    arguments = "cluster", "recover", "--unsafe", "--yes", "--data-dir", str(tmp_path / "n1")
    assert (await asyncio.to_thread(run, *arguments)).exit_code == 0
    async with accounts(1, cluster.files, folder=tmp_path, incarnation=2) as recovered:
        assert (await recovered.nodes["n1"].propose(1)).result == 11
        await recovered.nodes["n1"].add_member("n4", await recovered.start_new("n4"))
        assert await recovered.nodes["n4"].read(int) == 11


@simulated
async def test_a_skipped_command_stays_skipped_when_it_is_no_longer_listed():
    async with accounts(1) as cluster:
        await cluster.nodes["n1"].read(int)
        index = cluster.nodes["n1"].status.commit_index
        cluster._options["skip_entries"] = range(index, index + 10)
        await cluster.restart()
        with pytest.raises(CommandInvalid, match="skip_entries"):
            await cluster.nodes["n1"].propose(5, id="skipped")
        del cluster._options["skip_entries"]
        await cluster.restart()
        with pytest.raises(CommandInvalid, match="skip_entries"):
            await cluster.nodes["n1"].propose(5, id="skipped")
        await cluster.nodes["n1"].propose(1)
        assert await cluster.nodes["n1"].read(int) == 1
        assert (await anext(cluster.nodes["n1"].entries())).command == 1
