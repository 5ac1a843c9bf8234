"""A node's snapshot is either loaded whole or refused, and a refusal leaves the old state unchanged."""

import hashlib
import random
from collections.abc import Iterable, Iterator
from typing import Any

import pytest

from fencepost.base.errors import StorageCorrupt, StorageFormatUnknown, UnknownEntry
from fencepost.machines.shared_log import state_machines
from fencepost.outbox.state.codec import Command, encode
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.raft.node.apply.machines import Applier
from fencepost.raft.node.apply.plain_log import PlainLog
from fencepost.raft.node.snapshot_format import decode_snapshot, encode_snapshot
from fencepost.raft.ports import Machine


class Embedded:
    """A minimal embedded state machine, which has ``restore`` but no ``prepare``."""

    def __init__(self) -> None:
        self.state: list[bytes] = []
        self.refuses = False

    def apply(self, entry: Entry) -> Any:
        self.state.append(entry.data)

    def snapshot(self) -> Iterable[bytes]:
        return list(self.state)

    def restore(self, chunks: Iterable[bytes]) -> None:
        if self.refuses:
            raise ValueError("not mine")
        self.state = list(chunks)


class Node:
    """Two state machines and the entries that they have applied."""

    def __init__(self, embedded: Machine | None = None) -> None:
        self.outbox = OutboxMachine()
        self.embedded = Embedded() if embedded is None else embedded
        self.applier = Applier(state_machines(self.outbox, self.embedded))

    def apply(self, *names: str) -> None:
        for name in names:
            index = self.applier.last_applied + 1
            command = encode(Command(name, "ledger", "credit", "", b"{}"))
            entries = [
                Entry(index, 1, EntryKind.NO_OP, index, b""),
                Entry(index + 1, 1, EntryKind.CONFIGURATION, index, b"voters n1"),
                Entry(index + 2, 1, EntryKind.OUTBOX, index, command),
                Entry(index + 3, 1, EntryKind.EMBEDDED, index, name.encode()),
            ]
            self.applier.apply(entries)

    def restore(self, contents: Iterable[bytes], last_index: int = 0) -> None:
        self.applier.adopt(self.applier.prepare(contents), last_index)

    def state(self) -> Any:
        embedded = self.embedded
        return self.outbox.state_hash(), embedded.state if isinstance(embedded, Embedded) else embedded


@pytest.fixture
def node() -> Node:
    node = Node()
    node.apply("a", "b", "c")
    return node


def cut(contents: bytes, chance: random.Random) -> Iterator[bytes]:
    at = 0
    while at < len(contents):
        size = chance.choice([0, 1, 2, 7, 100, 5000])
        yield contents[at : at + size]
        at += size


@pytest.mark.parametrize("seed", range(10))
def test_any_chunking_restores_the_same_state(node: Node, seed: int) -> None:
    contents = b"".join(node.applier.capture())
    other = Node()
    other.apply("x")
    other.restore(cut(contents, random.Random(seed)), 12)
    assert other.state() == node.state()
    assert other.applier.last_applied == node.applier.last_applied == 12


@pytest.mark.scenario("S19")
def test_snapshot_holds_the_state_at_its_capture(node: Node) -> None:
    before, contents = node.state(), node.applier.capture()
    node.apply("d")
    other = Node()
    other.restore(contents, 12)
    assert other.state() == (before[0], [b"a", b"b", b"c"])
    other.apply("d")
    assert other.state() == node.state()


def test_chunks_are_read_lazily() -> None:
    def chunks() -> Iterator[bytes]:
        raise AssertionError("drawn")
        yield b""

    contents = encode_snapshot([(2, chunks())])
    next(contents)
    with pytest.raises(AssertionError, match="drawn"):
        next(contents)


def test_any_flipped_bit_is_found_and_the_old_state_stays(node: Node) -> None:
    contents = b"".join(node.applier.capture())
    before = node.state()
    for position in range(len(contents)):
        damaged = bytearray(contents)
        damaged[position] ^= 0x10
        with pytest.raises((StorageCorrupt, StorageFormatUnknown)):
            node.restore([bytes(damaged)])
    assert node.state() == before
    assert node.applier.last_applied == 12


def test_truncated_or_extended_snapshot_is_refused(node: Node) -> None:
    contents = b"".join(node.applier.capture())
    for length in range(len(contents)):
        with pytest.raises(StorageCorrupt):
            node.restore([contents[:length]])
    with pytest.raises(StorageCorrupt, match="after its tail"):
        node.restore([contents, b"\0"])


@pytest.mark.parametrize("order", [[2, 1, 0], [0, 0, 1], [0, 2, 1]])
def test_reordered_or_repeated_chunks_are_refused(order: list[int]) -> None:
    """The snapshot's own checksum also covers a state machine that has no digest."""
    head, *pieces, tail = encode_snapshot([(3, [b"one", b"two", b"three"])])
    mangled = [head, *[pieces[number] for number in order], tail]
    with pytest.raises(StorageCorrupt, match="digest"):
        decode_snapshot(mangled, {3: list})


def test_chunks_assigned_to_the_wrong_state_machine_are_refused() -> None:
    head, one, two, tail = encode_snapshot([(2, [b"one"]), (3, [b"two"])])
    with pytest.raises(StorageCorrupt):
        decode_snapshot([head, two, one, tail], {2: list, 3: list})
    with pytest.raises(StorageCorrupt, match="more chunks"):
        decode_snapshot([head, one, two, tail], {2: list, 3: lambda chunks: []})


def test_state_machine_without_state_adds_no_chunk_to_the_snapshot() -> None:
    assert decode_snapshot(encode_snapshot([(2, []), (3, [b"x"]), (4, [])]), dict.fromkeys((2, 3, 4), list)) == {
        2: [],
        3: [b"x"],
        4: [],
    }


@pytest.mark.scenario("S55")
def test_snapshot_with_a_newer_format_or_different_state_machines_is_refused_before_any_change(node: Node) -> None:
    contents = b"".join(node.applier.capture())
    before = node.state()
    with pytest.raises(StorageFormatUnknown, match="format 3"):
        node.restore([contents[:9] + b"\x03" + contents[10:]])
    alone = Applier({EntryKind.OUTBOX: OutboxMachine()})
    with pytest.raises(StorageFormatUnknown, match=r"\[2, 3\]"):
        alone.prepare([contents])
    with pytest.raises(StorageFormatUnknown):
        node.applier.prepare(alone.capture())
    assert node.state() == before


def test_no_machine_changes_if_one_cannot_load_its_part(node: Node) -> None:
    contents = b"".join(node.applier.capture())
    node.apply("d")
    before = node.state()
    assert isinstance(node.embedded, Embedded)
    node.embedded.refuses = True
    with pytest.raises(ValueError, match="not mine"):
        node.restore([contents])
    assert node.state() == before
    assert node.applier.last_applied == 16


def test_plain_log_machine_keeps_its_entry_count_through_a_snapshot() -> None:
    node = Node(PlainLog())
    node.apply("a", "b")
    other = Node(PlainLog())
    other.restore(node.applier.capture(), 8)
    other.apply("c")
    assert isinstance(other.embedded, PlainLog)
    assert other.embedded.entries == 3
    for wrong, error in (
        (b"\x02" + b"\0" * 8, StorageFormatUnknown),
        (b"\x01\0", StorageCorrupt),
        (b"", StorageCorrupt),
    ):
        with pytest.raises(error):
            other.embedded.restore([wrong])
    assert other.embedded.entries == 3
    again = PlainLog()
    again.restore(other.embedded.snapshot())
    assert again.entries == 3


def test_an_entry_of_an_unknown_kind_is_not_applied(node: Node) -> None:
    with pytest.raises(UnknownEntry):
        node.applier.apply([Entry(13, 1, 77, 1, b"")])
    assert node.applier.last_applied == 12


@pytest.mark.parametrize(
    ("old", "new", "says"),
    [
        (b"fencepsn", b"fencepsx", "does not start with a head"),
        (b"\0\0\0\1\0\0\0\2", b"\0\0\0\1\0\0\0\1", "names a machine twice"),
        (b"M\0\0\0\2", b"X\0\0\0\2", "a piece of type"),
        (b"M\0\0\0\2", b"M\0\0\0\3", "out of its place"),
    ],
)
def test_a_wrong_structure_is_refused_although_the_digest_is_right(old: bytes, new: bytes, says: str) -> None:
    *pieces, tail = encode_snapshot([(1, [b"one"]), (2, [b"two"])])
    body = b"".join(pieces).replace(old, new, 1)
    with pytest.raises(StorageCorrupt, match=says):
        decode_snapshot([body, tail[:-16], hashlib.blake2b(body, digest_size=16).digest()], {1: list, 2: list})
