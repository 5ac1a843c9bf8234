"""Metadata in commands, entries and the replicated state."""

import copy
import pickle

import msgspec
import pytest

from fencepost import Command, CommandInvalid
from fencepost.base.metadata import BYTES_MAX, ENTRIES_MAX, add_trace, trace_context
from fencepost.outbox.state import codec
from fencepost.outbox.state.machine import OutboxMachine

from .script import RESOURCE, Script

PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


def command(name="a", **metadata):
    return Command(name, RESOURCE, "credit", metadata=metadata)


def test_command_is_still_a_tuple_of_seven_fields():
    given = command(user="7")
    assert given == Command("a", RESOURCE, "credit") == ("a", RESOURCE, "credit", "", b"{}", 0, 0)
    for same in (given._replace(lane="x"), copy.deepcopy(given), pickle.loads(pickle.dumps(given))):
        assert same.metadata == {"user": "7"}
    assert pickle.loads(pickle.dumps(command()._replace(lane="x"))).metadata == {}


def test_entry_has_a_metadata_field_only_if_needed():
    fields = ["a", RESOURCE, "credit", "", b"{}"]
    assert codec.encode(command()) == b"\x01\x01" + msgspec.msgpack.encode(fields)
    assert codec.encode(command(user="7")) == b"\x01\x01" + msgspec.msgpack.encode([*fields, 0, 0, {"user": "7"}])
    for metadata in ({}, {"user": 7}, {"user": "\n"}, None):
        with pytest.raises(CommandInvalid):
            codec.decode_submission(b"\x01\x01" + msgspec.msgpack.encode([*fields, 0, 0, metadata]))


@pytest.mark.parametrize(
    ("metadata", "why"),
    [
        ([], "not list"),
        ({"": "x"}, "empty"),
        ({1: "x"}, "not a string"),
        ({"a": None}, "'a' is NoneType"),
        ({"a": "\ud800"}, "cannot be printed"),
        ({"é" * 33: ""}, "66 bytes; the limit is 64"),
        ({"a": "x" * BYTES_MAX}, "4097 bytes; the limit is 4096"),
        (dict.fromkeys(map(str, range(ENTRIES_MAX + 1)), ""), "33 entries; the limit is 32"),
    ],
)
def test_invalid_metadata_is_refused(metadata, why):
    with pytest.raises(CommandInvalid, match=why):
        codec.check_command(Command("a", "r", "e", metadata=metadata))


def test_trace_context_is_added_only_if_it_fits_and_none_is_present():
    trace = {"traceparent": PARENT}
    assert add_trace({"a": "b"}, trace) == {"a": "b", **trace}
    for metadata in ({"a": "x" * (BYTES_MAX - 1)}, {"traceparent": "mine"}):
        codec.check_command(command(**metadata))
        assert add_trace(metadata, trace) == metadata


def test_only_valid_trace_contexts_are_accepted():
    for text in (PARENT, f" {PARENT.upper()} ", f"01{PARENT[2:]}-more"):
        assert trace_context({"traceparent": text, "tracestate": "é"}) == {"traceparent": PARENT}
    for text in ("", f"ff{PARENT[2:]}", f"{PARENT}-more", f"00-{'0' * 32}{PARENT[35:]}", PARENT[:-1]):
        assert trace_context({"traceparent": text, "tracestate": "a=b"}) == {}


def script_with(user):
    script = Script()
    script.machine.level_raised(3, 0)
    script.activate(1)
    for number in range(14):
        record = script.write(command(f"op{number}", **({"user": user} if number % 2 else {}))).record
        if number < 10:
            script.dispatch((record, 1))
            script.succeed(record, 1)
    return script


def test_metadata_survives_the_archive_and_a_snapshot():
    machine, restored = script_with("7").machine, OutboxMachine()
    restored.restore(machine.snapshot())
    assert 2 <= restored.archive.count < 14
    assert [restored.commands[f"op{number}"].metadata for number in range(14)] == [{}, {"user": "7"}] * 7
    assert (restored.state_hash(), restored.state_digest()) == (machine.state_hash(), machine.state_digest())


def test_state_digest_covers_metadata():
    first, second = Script(), Script()
    first.write(command(user="7"))
    second.write(command(user="8"))
    assert first.machine.hash_sum != second.machine.hash_sum


def test_resubmission_with_other_metadata_is_a_replay():
    script = script_with("7")
    for name in ("op1", "op13"):
        result = script.write(command(name, user="8"))
        assert (result.replayed, result.record.metadata) == (True, {"user": "7"})
