"""The file of first results, and what counts as the same result."""

import json
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from fencepost.api.proposals.codec import MsgpackCodec
from fencepost.api.proposals.envelope import ApplyResult, Status, encode_result
from fencepost.machines.replays import first_results
from fencepost.machines.replays.first_results import RESULT_BYTES_MAX, FirstResults
from fencepost.machines.replays.likeness import change_between
from fencepost.testing.virtual.files.disk import SimDisk

ANY = MsgpackCodec(Any)
PATH = Path("/results")


class Json:
    decode = staticmethod(json.loads)

    def encode(self, value):
        return json.dumps(value).encode()


def applied(value, codec=ANY):
    return encode_result(ApplyResult(Status.APPLIED, 1, 1, False, codec.encode(value), ""))


def ended(status, reason="", *, replayed=False):
    return encode_result(ApplyResult(status, 1, 1, replayed, b"", reason))


@pytest.mark.parametrize("codec", [ANY, Json()])
@pytest.mark.parametrize(
    ("first", "again", "differs"),
    [
        ({"fee": 2}, {"fee": 2, "tax": 1}, False),
        ([{"fee": 2, "tax": 1}], [{"fee": 2}], False),
        (["a", "b", "c"], ["c", "a", "b"], False),
        ("{'a', 'b'}", "{'b', 'a'}", False),
        ("<Order object at 0x7f01>", "<Order object at 0x7e99>", False),
        ({"rate": float("nan")}, {"rate": float("nan"), "tax": 1}, False),
        (2, 3, True),
        ("-2", "2", True),
        ("paid", "refused", True),
        ("0x7f01", "0x7e99", True),
        ({"fee": 2}, {"fee": 3, "tax": 1}, True),
        ({"fee": 2}, {"error": 2}, True),
        ({}, {"fee": 2}, True),
        (["a", "a", "b"], ["a", "b", "b"], True),
        (["a"], ["a", "b"], True),
        (None, 2, True),
    ],
)
def test_results_differ_by_what_they_say(first, again, differs, codec):
    assert change_between(applied(first, codec), applied(again, codec), codec) == "has another result" * differs


def test_a_named_tuple_may_gain_a_field():
    class Bill(NamedTuple):
        fee: int
        tax: int

    assert not change_between(applied([2]), applied([2, 1]), MsgpackCodec(Bill))
    assert change_between(applied([2]), applied([3, 1]), MsgpackCodec(Bill))


@pytest.mark.parametrize(
    ("first", "again", "change"),
    [
        (applied(2), ended(Status.REJECTED), "was applied, and is now rejected"),
        (ended(Status.INVALID), applied(2), "was skipped, and is now applied"),
        (ended(Status.APPLIED, replayed=True), applied(2), "was taken for a repeat, and is now applied"),
        (ended(Status.REJECTED, "no"), ended(Status.REJECTED, "never"), ""),
        (applied(2), ended(Status.INVALID), ""),
        (applied(2), ended(Status.ABANDONED), ""),
        (applied(2), ended(Status.RESULT_LOST), ""),
        (applied(2), ended(Status.APPLIED), ""),
        (b"", applied(2), ""),
    ],
)
def test_outcomes_differ_by_whether_they_took_effect(first, again, change):
    assert change_between(first, again, ANY) == change


def run(disk, values, *, snapshot=0, instance="one", term=1):
    """Apply an entry for each value, and return the first that differs."""
    file = FirstResults(disk, PATH, instance, partial(change_between, codec=ANY))
    file.open(snapshot)
    found = None
    for index, value in enumerate(values, snapshot + 1):
        rows = [(index, term, applied(value))]
        found = found or file.first_difference(rows)
        file.record(rows)
    file.close()
    return found and found.entry


@pytest.mark.parametrize("block_bytes", [7, 1 << 20])
def test_a_damaged_file_costs_only_the_later_records(monkeypatch, block_bytes):
    monkeypatch.setattr(first_results, "BLOCK_BYTES", block_bytes)
    run(disk := SimDisk(), [1, 2, 3])
    whole = disk.read(PATH)
    for at in range(len(whole)):
        for damaged in (whole[:at], whole[:at] + bytes([whole[at] ^ 0x40]) + whole[at + 1 :]):
            disk.poke(PATH, damaged)
            assert run(disk.copy(), [0, 2, 3]) == (1 if at >= len(whole) // 3 else None)
            assert run(disk, [1, 2, 3]) is None
            assert run(disk, [1, 2, 0]) == 3


def test_the_records_of_another_directory_or_another_entry_are_not_compared():
    run(disk := SimDisk(), [1])
    assert run(disk.copy(), [2], instance="other") is None
    assert run(disk.copy(), [2], term=2) is None
    assert run(disk, [2]) == 1


def test_the_file_keeps_neither_long_results_nor_what_a_snapshot_covers():
    run(disk := SimDisk(), ["x" * RESULT_BYTES_MAX, 2])
    assert disk.size(PATH) < 100
    assert run(disk, ["y" * RESULT_BYTES_MAX, 2]) is None
    run(disk, [], snapshot=2)
    assert disk.size(PATH) == 0


def test_a_damaged_length_causes_no_large_read():
    class Modest(SimDisk):
        def read_at(self, path, offset, length):
            assert length <= first_results.BLOCK_BYTES
            return super().read_at(path, offset, length)

    run(disk := Modest(), [1])
    disk.rot(PATH, 0)
    assert run(disk, [2]) is None
