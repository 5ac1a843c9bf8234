"""The bytes of the machine's entries, which nodes of another release have to read."""

from fencepost.api.proposals.envelope import (
    Delivery,
    ProposalRetention,
    Resent,
    as_resent,
    decode_envelope,
    encode_envelope,
)
from fencepost.machines.applying.dedupe import Ids, Remembered
from fencepost.machines.applying.snapshot_head import write_head


def test_ending_of_release_0_6_0_has_no_origin():
    ending = Delivery("a", None, b"c", 1, 2, ["f"], "e")
    assert decode_envelope(b"fpe\x01\x97\xa1a\xc0\xc4\x01c\x01\x02\x91\xa1f\xa1e") == ending


def test_ending_has_its_origin_as_a_last_field():
    ending = Delivery("a", None, b"c", 1, 2, [], "", "o")
    assert encode_envelope(ending) == b"fpe\x01\x98\xa1a\xc0\xc4\x01c\x01\x02\x90\xa0\xa1o"
    assert decode_envelope(encode_envelope(ending)) == ending


def test_resent_proposal_has_the_index_as_a_fourth_field():
    resent = as_resent(b"fpe\x01\x93\xa1a\x93\x01\x02\x03\xc4\x01c", 9)
    assert resent == b"fpe\x01\x94\xa1a\x93\x01\x02\x03\xc4\x01c\x09"
    assert decode_envelope(resent) == Resent("a", ProposalRetention(1, 2, 3), b"c", 9)


def forgetting(*, at_level_7):
    """The id of entry 5 has expired, and that of entry 9 is remembered."""
    ids = Ids()
    for index in (5, 9):
        ids.remember(
            Remembered(str(index), b"", index, 1, 7, 0, b"", ""), ProposalRetention(ids=1), rules=int(at_level_7)
        )
    return ids


def test_snapshot_has_the_newest_forgotten_index_as_an_eighth_item():
    ids = forgetting(at_level_7=True)
    assert next(write_head(2, ids, 1)) == b"fpm\x03\x98\x02\x07\x01\x01\xc0\xc0\xc0\x05"
    assert [ids.may_have_forgotten_after(index) for index in (4, 5)] == [True, False]


def test_ids_that_expire_below_level_7_leave_the_snapshot_as_release_0_6_0_writes_it():
    ids = forgetting(at_level_7=False)
    assert next(write_head(2, ids, 1)) == b"fpm\x01\x93\x02\x07\x01"
    assert [ids.may_have_forgotten_after(index) for index in (7, 8)] == [True, False]
