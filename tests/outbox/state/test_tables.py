"""The tables of command records behave like dicts, but are split into small parts."""

import random

import pytest

from fencepost.outbox.state.record import CommandRecord
from fencepost.outbox.state.tables import ID_PARTS, INDEX_BITS, RecordsById, RecordsByIndex

MANY = 30_000


def new_record(index: int) -> CommandRecord:
    return CommandRecord(f"op{index}", "ledger", "credit", "", b"", b"", index, 1, 0)


@pytest.mark.parametrize("seed", range(5))
def test_tables_behave_like_dicts(seed: int) -> None:
    chance = random.Random(seed)
    by_id, ids = RecordsById(), dict[str, CommandRecord]()
    by_index, indexes = RecordsByIndex(), dict[int, CommandRecord]()
    for index in range(1, 400):
        index *= 1 << (INDEX_BITS - 6)
        each = new_record(index)
        by_id[each.operation_id] = ids[each.operation_id] = each
        by_index[index] = indexes[index] = each
        if chance.random() < 0.3:
            gone = chance.choice(list(ids))
            del by_index[ids[gone].index], indexes[ids[gone].index]
            del by_id[gone], ids[gone]
        asked = chance.randint(1, index)
        assert by_index.get(asked) is indexes.get(asked)
        assert (asked in by_index) is (asked in indexes)
        assert by_id.get(f"op{asked}") is ids.get(f"op{asked}")
        assert (f"op{asked}" in by_id) is (f"op{asked}" in ids)
        assert (len(by_id), len(by_index)) == (len(ids), len(indexes))
    assert list(by_id.items()) == list(ids.items())
    assert list(by_index.items()) == list(indexes.items())
    assert by_id == ids
    assert by_index == indexes
    for missing in (0, 1, 1 << 60):
        with pytest.raises(KeyError):
            by_index[missing]
    with pytest.raises(KeyError):
        by_id["none"]
    by_id.discard()
    by_index.discard()
    assert not by_id
    assert not by_index


def test_no_part_of_a_table_is_large() -> None:
    """A growing dict copies itself, which blocks the node's loop if the dict is large."""
    by_id, by_index = RecordsById(), RecordsByIndex()
    for index in range(1, MANY):
        each = new_record(index)
        by_id[each.operation_id] = by_index[index] = each
    assert max(map(len, by_id.parts)) < 2 * MANY / ID_PARTS
    assert max(map(len, by_index.parts.values())) <= 1 << INDEX_BITS


def test_empty_part_is_removed() -> None:
    """An emptied dict keeps its memory, so empty parts that stayed in the table would leak memory."""
    by_index = RecordsByIndex()
    kept = new_record(5 << INDEX_BITS)
    by_index[kept.index] = kept
    for index in range(1, 10 << INDEX_BITS, 100):
        by_index[index] = new_record(index)
        if index > 1000:
            del by_index[index - 1000]
    assert len(by_index.parts) <= 2 + 1, "what is remembered, and one that nobody forgets"
    assert by_index[kept.index] is kept
