"""The adapter around an application's state machine: deduplication, expiry of ids, snapshots and codecs."""

import json
import uuid
from collections.abc import Iterable, Iterator
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fencepost import ConfigurationError, ProposalRetention
from fencepost.api.proposals.codec import checked
from fencepost.api.proposals.envelope import (
    SNAPSHOT_MAGIC,
    Envelope,
    Status,
    decode_envelope,
    encode_envelope,
)
from fencepost.base.errors import CommandInvalid, StorageCorrupt, StorageFormatUnknown
from fencepost.machines.applying.applier import RESULT_BYTES_MAX, CannotApply
from fencepost.machines.applying.dedupe import Ids, Remembered
from fencepost.machines.machine_codecs import codecs_of
from fencepost.raft.node.apply.machines import PreparingMachine
from fencepost.raft.node.apply.plain_log import PlainLog

from ..embedded.support import Add, Counters
from .applying import S, embedded, entry, proposal, say


def test_repeated_id_returns_first_result() -> None:
    counters = Counters()
    machine = embedded(counters)
    first = say(machine, 1, proposal("a", 5, "x"))
    say(machine, 2, proposal("a", 1))
    again = say(machine, 3, proposal("a", 5, "x"))
    assert (first.status, first.index, first.replayed) == (Status.APPLIED, 1, False)
    assert (again.status, again.index, again.replayed, again.result) == (Status.APPLIED, 1, True, first.result)
    other = say(machine, 4, proposal("a", 6, "x"))
    assert other.status == Status.REUSED
    assert "at index 1" in other.reason
    assert counters.applied == [1, 2]


def test_proposal_without_id_is_not_deduplicated() -> None:
    counters = Counters()
    machine = embedded(counters)
    say(machine, 1, proposal("a"))
    say(machine, 2, proposal("a"))
    assert counters.values == {"a": 2}
    assert len(machine.ids) == 0


@pytest.mark.parametrize(
    ("retention", "left"),
    [
        (ProposalRetention(ids=3), ["7", "8", "9"]),
        (ProposalRetention(result_bytes=2), ["8", "9"]),  # Each result has one byte.
        (ProposalRetention(seconds=1), ["8", "9"]),
        (ProposalRetention(ids=1, result_bytes=1, seconds=1), ["9"]),
    ],
)
def test_ids_expire_by_count_size_and_age(retention: ProposalRetention, left: list[str]) -> None:
    machine = embedded()
    for number in range(1, 10):
        say(machine, number, proposal("a", 1, str(number), retention))
    assert [record.operation_id for record in machine.ids.records()] == left
    assert machine.ids.forgotten_ns == (int(left[0]) - 1) * S


def test_retention_limits_come_from_the_proposal() -> None:
    machine = embedded()
    for number in range(1, 5):
        say(machine, number, proposal("a", 1, str(number)))
    say(machine, 5, proposal("a", 1, "5", ProposalRetention(ids=2)))
    assert len(machine.ids) == 2


def seven(milliseconds: int) -> str:
    return str(uuid.UUID(int=milliseconds << 80 | 7 << 76 | 2 << 62 | 1))


def test_a_uuid7_id_old_enough_to_have_expired_is_refused() -> None:
    counters = Counters()
    machine = embedded(counters)
    one = ProposalRetention(ids=1)
    say(machine, 1, proposal("a", 1, seven(1000), one))
    say(machine, 2, proposal("a", 1, seven(2000), one))
    expired = say(machine, 3, proposal("a", 1, seven(1000), one))
    assert expired.status == Status.EXPIRED
    assert counters.values == {"a": 2}
    # An id without a timestamp is treated as new. So is a UUIDv7 that is newer than every expired id.
    assert say(machine, 4, proposal("a", 1, "order-1", one)).status == Status.APPLIED
    assert say(machine, 5, proposal("a", 1, seven(9000), one)).status == Status.APPLIED
    fourth = str(uuid.UUID(int=1000 << 80 | 4 << 76 | 2 << 62 | 1))
    assert say(machine, 6, proposal("a", 1, fourth, one)).status == Status.APPLIED


def test_an_expired_uuid7_from_a_fast_clock_blocks_new_ids_only_briefly() -> None:
    counters = Counters()
    machine = embedded(counters)
    one = ProposalRetention(ids=1)
    say(machine, 1, proposal("a", 1, seven(5000), one))
    say(machine, 2, proposal("b", 1, seven(2000), one))
    assert say(machine, 3, proposal("a", 1, seven(5000), one)).status == Status.EXPIRED
    years = 100 * 365 * 86_400_000
    say(machine, 6, proposal("c", 1, seven(years), one))
    say(machine, 7, proposal("d", 1, "order-1", one))
    assert say(machine, 8, proposal("e", 1, seven(70_000), one)).status == Status.APPLIED
    assert counters.values == {"a": 1, "b": 1, "c": 1, "d": 1, "e": 1}


NO_ENVELOPES = [
    b"",
    b"junk",
    b"fpe",
    b"fpe!",
    b"fpe\x02" + proposal("a")[4:],
    proposal("a")[:5],
    b"fpe\x01\x93\xa1\xff\xc0\xc4\x00",
]


@pytest.mark.parametrize("junk", NO_ENVELOPES)
def test_an_invalid_proposal_is_refused_and_is_skipped_if_already_in_the_log(junk: bytes) -> None:
    counters = Counters()
    machine = embedded(counters)
    with pytest.raises(CommandInvalid):
        machine.check_proposal(junk)
    assert say(machine, 1, junk).status == Status.INVALID
    assert counters.applied == []


@given(st.binary(max_size=3), st.integers(0, 60), st.integers(0, 3))
def test_accepted_proposal_can_be_applied(noise: bytes, at: int, replaced: int) -> None:
    machine, valid = embedded(), proposal("a", 1, "x")
    data = valid[:at] + noise + valid[at + replaced :]
    try:
        machine.check_proposal(data)
    except CommandInvalid:
        return
    assert say(machine, 1, data).status == Status.APPLIED


def test_was_applied_works_after_restore() -> None:
    machine, three = embedded(), ProposalRetention(ids=3)
    entries = [proposal("a", 1, id, three) for id in ("p", "p", "q", "q", "r", "s", "r")] + [proposal("a")]
    for index, data in enumerate(entries, 1):
        say(machine, index, data)

    def told() -> list[bool | None]:
        return [machine.was_applied(index, decode_envelope(data)) for index, data in enumerate(entries, 1)]

    assert told() == [True, False, True, False, True, True, False, True]
    machine.log_starts_at(4)
    assert told() == [None, None, True, False, True, True, False, True]
    machine.restore(list(machine.snapshot()))
    assert told() == [None, None, True, False, True, True, False, True]


def test_machine_or_codec_error_names_the_entry() -> None:
    machine = embedded()
    with pytest.raises(CannotApply, match=r"entry 7 cannot be applied \(RuntimeError\)") as raised:
        machine.apply(entry(7, proposal("poison", 1, "x")))
    assert raised.value.error == "RuntimeError: cannot take it"
    assert (type(raised.value.__cause__), raised.value.is_clean) == (RuntimeError, False)
    with pytest.raises(CannotApply, match="ValidationError") as raised:
        machine.apply(entry(8, encode_envelope(Envelope("", None, b"\x01"))))
    assert "Expected" in raised.value.error
    assert len(machine.ids) == 0


class Odd(Counters):
    """Returns results that cannot be sent to the caller."""

    def apply(self, index: int, term: int, command: Add) -> Any:
        super().apply(index, term, command)
        return object() if command.name == "object" else "x" * (RESULT_BYTES_MAX + 1)


@pytest.mark.parametrize(("name", "why"), [("object", "encoded"), ("long", "bytes")])
def test_unencodable_result_does_not_undo_command(name: str, why: str) -> None:
    odd = Odd()
    machine = embedded(odd)
    first, again = (say(machine, index, proposal(name, 1, "x")) for index in (1, 2))
    assert first.status == again.status == Status.RESULT_LOST
    assert why in first.reason
    assert again.replayed
    assert odd.values == {name: 1}


# -- snapshots --------------------------------------------------------------------------------------


def test_snapshot_is_consistent_and_includes_ids() -> None:
    counters = Counters()
    machine = embedded(counters)
    for number in range(1, 2501):  # Enough ids for more than two snapshot chunks.
        say(machine, number, proposal("a", 1, f"id-{number}"))
    captured = machine.snapshot()
    say(machine, 2501, proposal("a", 1, "later"))
    chunks = list(captured)
    restored_counters = Counters()
    restored = embedded(restored_counters)
    say(restored, 1, proposal("old", 1, "old"))
    restored.restore(chunks)
    assert restored_counters.values == {"a": 2500}
    assert restored.ids.find("old") is None
    assert restored.ids.find("later") is None
    assert say(restored, 2501, proposal("a", 1, "id-1")).replayed
    assert say(restored, 2502, proposal("a", 2, "id-2")).status == Status.REUSED
    assert restored.applied == 2500
    # A restored machine must match the original, because nodes compare their states.
    again = embedded()
    again.restore(chunks)
    say(again, 2501, proposal("a", 1, "id-1"))
    say(again, 2502, proposal("a", 2, "id-2"))
    assert again.state_digest() == restored.state_digest()
    assert list(again.snapshot()) == list(restored.snapshot())


class Lazy(Counters):
    def snapshot(self) -> Iterator[bytes]:
        yield json.dumps(self.values).encode()


def test_generator_snapshot_is_consumed_immediately() -> None:
    machine = embedded(Lazy())
    say(machine, 1, proposal("a"))
    captured = machine.snapshot()
    say(machine, 2, proposal("a"))
    restored = Counters()
    embedded(restored).restore(list(captured))
    assert restored.values == {"a": 1}


class Refusing(Counters):
    def restore(self, chunks: Iterable[bytes]) -> None:
        raise RuntimeError("not this one")


def test_unreadable_snapshot_leaves_state_unchanged() -> None:
    source = embedded()
    say(source, 1, proposal("a", 1, "x"))
    chunks = list(source.snapshot())
    machine = embedded(Refusing())
    say(machine, 1, proposal("b", 1, "y"))
    for damaged, error in (
        (chunks, RuntimeError),
        ([b"fpm\x05" + chunks[0][4:], *chunks[1:]], StorageFormatUnknown),
        ([chunks[0][:-1], *chunks[1:]], StorageCorrupt),
        ([chunks[0]], StorageCorrupt),
    ):
        with pytest.raises(error):
            machine.restore(damaged)
    assert machine.ids.find("y") is not None
    assert machine.ids.find("x") is None


class Large(Counters):
    """A state machine that decodes a snapshot in ``prepare`` and switches to the decoded state in a second step."""

    def prepare(self, chunks: Iterable[bytes]) -> dict[str, int]:
        return dict(json.loads(b"".join(chunks)))

    def adopt(self, prepared: dict[str, int]) -> None:
        self.values = prepared

    def restore(self, chunks: Iterable[bytes]) -> None:
        raise AssertionError("it can be prepared")


@pytest.mark.parametrize("kind", [Counters, Large])
def test_a_snapshot_is_decoded_before_it_replaces_the_state(kind: type[Counters]) -> None:
    source = embedded()
    say(source, 1, proposal("a", 5, "x"))
    chunks = list(source.snapshot())
    counters = kind()
    machine = embedded(counters)
    say(machine, 1, proposal("b", 1, "y"))
    prepared = machine.prepare(iter(chunks))
    assert counters.values == {"b": 1}
    assert machine.ids.find("y") is not None
    machine.adopt(prepared)
    assert counters.values == {"a": 5}
    assert machine.ids.find("x") is not None
    assert prepared.ids.find("y") is not None, "to be freed elsewhere"
    prepared.discard()
    assert machine.ids.find("x") is not None
    # A node restores a snapshot in these two steps.
    assert isinstance(machine, PreparingMachine)
    prepared.discard()
    assert prepared.state is None


def test_state_machine_can_be_added_to_a_cluster_only_if_nothing_was_proposed() -> None:
    machine = embedded()
    plain = PlainLog()
    machine.restore(list(plain.snapshot()))
    plain.apply(entry(1, b"x"))
    with pytest.raises(StorageFormatUnknown, match="no state machine"):
        machine.restore(list(plain.snapshot()))


def test_a_head_that_ends_before_its_format_is_refused() -> None:
    with pytest.raises(StorageFormatUnknown):
        embedded(Counters()).restore([SNAPSHOT_MAGIC])


class Compared(Counters):
    def state_digest(self) -> bytes:
        return bytes([sum(self.values.values())])


def test_state_digest_includes_application_digest() -> None:
    left, right = embedded(Compared()), embedded(Compared())
    say(left, 1, proposal("a", 1))
    say(right, 1, proposal("a", 2))
    assert left.state_digest() != right.state_digest()


# -- codecs -----------------------------------------------------------------------------------------


class Unannotated:
    def apply(self, index, term, command):
        return command

    def snapshot(self) -> Iterable[bytes]:
        return []

    def restore(self, chunks: Iterable[bytes]) -> None: ...


def test_types_come_from_the_annotations_of_apply() -> None:
    commands, results = codecs_of(Counters())
    assert commands.decode(commands.encode(Add("a", 1))) == Add("a", 1)
    with pytest.raises(CommandInvalid, match="does not fit"):
        checked(commands, {"name": "a", "by": "one"}, "command")
    with pytest.raises(CommandInvalid, match="does not fit"):
        checked(commands, object(), "command")
    assert results.decode(results.encode(5)) == 5
    commands, _ = codecs_of(Unannotated())
    assert commands.decode(commands.encode({"b": [1, None]})) == {"b": [1, None]}
    assert commands.encode({"a": 1, "b": 2}) == commands.encode({"b": 2, "a": 1})


def test_unresolvable_annotations_are_refused() -> None:
    class Local(Counters):
        def apply(self, index: int, term: int, command: Nowhere) -> int:  # noqa: F821
            return 0

    with pytest.raises(ConfigurationError, match=r"Local\.apply cannot be read"):
        codecs_of(Local())


def test_restored_results_count_towards_size_limit() -> None:
    ids = Ids([Remembered("a", b"", 1, 1, 1, 0, b"xx", ""), Remembered("b", b"", 2, 1, 2, 0, b"x", "")])
    ids.remember(Remembered("c", b"", 3, 1, 3, 0, b"", ""), ProposalRetention(result_bytes=1))
    assert [record.operation_id for record in ids.records()] == ["b", "c"]
