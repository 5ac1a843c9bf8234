"""``log verify|tail|get``: they show entries, locate damage and change nothing."""

import asyncio
import json
from contextlib import aclosing
from pathlib import Path

import pytest

from fencepost import OnEnd
from fencepost.base.token import FencingToken
from fencepost.cli.commands.cluster.log import _tail_directory
from fencepost.outbox.state.codec import Definitions, Election, Enqueue, StageSeconds, encode
from fencepost.raft.core.configuration import Configuration
from fencepost.raft.core.entry import Entry, EntryKind, HardState, Snapshot
from fencepost.raft.core.events import Persist
from fencepost.storage.directory.identity import DataDirectory
from fencepost.storage.log.store import FileLogStore
from fencepost.storage.snapshots.store import FileSnapshotStore

from ..damage import flipped
from .directories import COMMITTED, START_NS, make_directory
from .nodes import Cluster
from .running import error_of, run, run_json, start

FIRST = "log/0000000000000001.log"


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    make_directory(tmp_path / "n1")
    return tmp_path


# -- verify -----------------------------------------------------------------------------------------


def test_an_intact_directory_is_described(folder: Path) -> None:
    before = {path: path.read_bytes() for path in (folder / "n1").rglob("*") if path.is_file()}
    code, body = run_json("log", "verify", "n1")
    assert code == 0
    assert (body["verified"], body["cluster_id"], body["node"], body["incarnation"]) == (True, "c1", "n1", 1)
    assert (body["first_index"], body["last_index"], body["last_term"], body["commit_index"]) == (1, 6, 3, COMMITTED)
    assert (body["term"], body["voted_for"], body["boot"], body["torn_bytes"]) == (3, "n1", 1, 0)
    assert {path: path.read_bytes() for path in (folder / "n1").rglob("*") if path.is_file()} == before


def test_damage_is_named_by_file_offset_and_index(folder: Path) -> None:
    path = folder / "n1" / FIRST
    data = bytearray(path.read_bytes())
    data[600] ^= 1  # Damage the record with the entries. Another record follows, so this is not a torn write.
    path.write_bytes(bytes(data))
    result = run("log", "verify", "n1", "-o", "json")
    error = error_of(result)
    assert (result.exit_code, error["code"]) == (8, "STORAGE_CORRUPT")
    assert f"{path} is damaged at offset 512, log index 1" in error["message"]


@pytest.mark.parametrize("name", ["identity", "boot", "instances", "log/manifest"])
def test_damage_to_a_small_file_of_the_data_directory_is_reported(folder: Path, name: str) -> None:
    path = folder / "n1" / name
    path.write_bytes(flipped(path.read_bytes(), -1))
    result = run("log", "verify", "n1", "-o", "json")
    assert (result.exit_code, str(path) in error_of(result)["message"]) == (8, True)


def test_an_invalid_or_half_written_directory_is_reported(folder: Path) -> None:
    assert "DIRECTORY_MISMATCH" in run("log", "verify", ".").stderr
    (folder / "n1" / "recovering").write_bytes(b"")
    assert "DIRECTORY_UNFINISHED" in run("log", "verify", "n1").stderr


def test_a_data_directory_can_be_read_while_it_is_in_use(folder: Path) -> None:
    directory = DataDirectory.open(folder / "n1", cluster_id="c1", node_id="n1", voters=("n1",))
    try:
        assert run("log", "verify", "n1").exit_code == 0
        assert run("log", "tail", "--data-dir", "n1").exit_code == 0
        assert run("log", "get", "1", "--data-dir", "n1").exit_code == 0
    finally:
        directory.close()


# -- tail and get -----------------------------------------------------------------------------------


def test_entries_are_shown_with_their_decoded_content(folder: Path) -> None:
    lines = [
        line.split(None, 3) for line in run("log", "tail", "--data-dir", "n1", "--time", "iso").stdout.splitlines()
    ]
    assert [line[0] for line in lines] == ["INDEX", "1", "2", "3", "4", "5", "6?"]
    assert [line[3].split(None, 2)[-1] for line in lines[1:]] == [
        "no-op: a leader begins its term",
        "activation ledger 1.3 by n1/a/1",
        "command order-1: ledger credit lane alice",
        "dispatch ledger 1.3: 3/1",
        "outcome ledger 1.3: 3/1 succeeded",
        "command order-2: ledger credit",
    ]
    assert {line[2] for line in lines[1:]} == {"2025-10-09T08:53:20.000Z"}


def test_tail_shows_the_last_entries(folder: Path) -> None:
    code, body = run_json("log", "tail", "-n", "2", "--data-dir", "n1")
    assert code == 0
    assert [(row["index"], row["committed"]) for row in body["items"]] == [(5, True), (6, None)]
    assert run_json("log", "tail", "-n", "0", "--data-dir", "n1")[1]["items"] == []


def test_a_running_node_returns_committed_entries(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("fencepost.api.handlers.log.PAGE_ENTRIES", 2)
    last = cluster.settle()
    code, body = run_json("log", "tail", "-n", "4", "--endpoints", cluster.endpoints)
    assert code == 0
    assert [(row["index"], row["committed"]) for row in body["items"]] == [(last + at, True) for at in (-3, -2, -1, 0)]


def test_get_shows_the_whole_entry(cluster: Cluster) -> None:
    where = ("--endpoints", cluster.endpoints)
    run("submit", "ledger", "credit", '{"cents": 5}', "--id", "order-1", "--lane", "alice", *where)
    command = cluster.get("order-1")
    for source in (where, ("--data-dir", str(cluster.folder / "n1"))):
        code, body = run_json("log", "get", str(command["index"]), *source)
        assert code == 0
        assert (body["kind"], body["entry_kind"], body["term"]) == ("Entry", "outbox", 1)
        assert body["time_ns"] == command["submitted_ns"]
        assert body["content"] == {
            "type": "command", "id": "order-1", "resource": "ledger", "effect": "credit", "lane": "alice",
            "payload": {"cents": 5},
        }  # fmt: skip
        assert 'payload    {"cents": 5}' in run("log", "get", str(command["index"]), *source).stdout
        assert run("log", "get", "999", *source).exit_code == 7


def test_an_entry_that_is_not_known_to_be_committed_says_so(folder: Path) -> None:
    assert "committed  not known" in run("log", "get", "6", "--data-dir", "n1").stdout


@pytest.mark.parametrize(
    ("kind", "data", "content"),
    [
        (EntryKind.CONFIGURATION, b"voters n1 n2\nlearners n3", "configuration: voters n1 n2, learners n3"),
        (EntryKind.EMBEDDED, b"\xff\xfe", "embedded, 2 bytes"),
        (
            EntryKind.OUTBOX,
            encode(Election("n1", FencingToken(1, 3), [StageSeconds("elect", 0.25), StageSeconds("fence", 0.5)])),
            "election of n1 1.3, 0.750 s",
        ),
        (EntryKind.OUTBOX, encode(Definitions(1, [("a", "b", OnEnd("c", "d"))])), "definitions of on_end: a.b -> c.d"),
        (EntryKind.OUTBOX, encode(Enqueue()), "enqueue: the next follow-up"),
        (EntryKind.OUTBOX, b"\x07\x01", "unknown: outbox entry of format 7 and type 1, which this version does not"),
        (EntryKind.CONFIGURATION, b"witnesses n9", "unknown: a configuration in the log that this version cannot"),
        (77, b"", "unknown: entries of kind 77 need a newer version"),
    ],
)
def test_every_kind_of_entry_is_shown_and_unknown_ones_are_no_error(
    tmp_path: Path, kind: int, data: bytes, content: str
) -> None:
    make_directory(tmp_path / "n2", [Entry(1, 1, int(kind), START_NS, data)], node_id="n2", commit_index=1)
    result = run("log", "tail", "--data-dir", str(tmp_path / "n2"))
    assert (result.exit_code, content in result.stdout) == (0, True), result.stdout


def test_compacted_entries_are_reported(tmp_path: Path) -> None:
    directory = DataDirectory.open(tmp_path / "n1", cluster_id="c1", node_id="n1", voters=("n1",))
    store, _ = FileLogStore.open(directory)
    store.start_stepped(lambda sequence: None, lambda error: None)
    snapshots = FileSnapshotStore.open(directory)
    label = snapshots.write(Snapshot(40, 2, START_NS, Configuration(("n1",)), 0), [b"state"])
    store.append(Persist(1, HardState(2, ""), 0, [], 0, label))
    store.step()
    store.close()
    directory.close()
    result = run("log", "get", "7", "--data-dir", str(tmp_path / "n1"))
    assert (result.exit_code, "compacted into a snapshot; the first remaining entry is 41" in result.stderr) == (
        7, True,
    )  # fmt: skip
    assert "none, the log continues after 40" in run("log", "verify", str(tmp_path / "n1")).stdout


@pytest.mark.slow
def test_follow_shows_new_entries(folder: Path) -> None:
    process = start("log", "tail", "--data-dir", "n1", "-n", "1", "--follow", "-o", "jsonl", cwd=folder)
    try:
        assert process.stdout is not None
        assert json.loads(process.stdout.readline())["index"] == 6
        replace_last_entry(folder)
        row = json.loads(process.stdout.readline())
        assert (row["index"], row["term"], row["entry_kind"]) == (6, 4, "no-op")
    finally:
        process.terminate()
        process.communicate(timeout=20)
    assert process.returncode == 143


def replace_last_entry(folder):
    directory = DataDirectory.open(folder / "n1", cluster_id="c1", node_id="n1", voters=("n1",))
    store, _ = FileLogStore.open(directory)
    store.start_stepped(lambda sequence: None, lambda error: None)
    store.append(Persist(1, HardState(4, ""), 6, [Entry(6, 4, 0, START_NS + 9, b"")], 0))
    store.step()
    store.close()
    directory.close()


async def test_following_sees_a_write_made_while_the_first_rows_are_printed(folder):
    async with asyncio.timeout(20), aclosing(_tail_directory(folder / "n1", 2)) as batches:
        assert [row["index"] for row in await anext(batches)] == [5, 6]
        replace_last_entry(folder)
        assert [(row["index"], row["term"]) for row in await anext(batches)] == [(6, 4)]
        assert await anext(batches) == []
