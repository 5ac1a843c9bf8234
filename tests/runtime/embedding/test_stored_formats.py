"""The bytes of the machine's entries, which nodes of another release have to read."""

from fencepost.runtime.embedding.applying.envelope import (
    Delivery,
    Resent,
    Retention,
    as_resent,
    decode_envelope,
    encode_envelope,
)


def test_ending_without_an_origin_is_written_as_release_0_6_0_does():
    ending = Delivery("a", None, b"c", 1, 2, ["f"], "e")
    assert encode_envelope(ending) == b"fpe\x01\x97\xa1a\xc0\xc4\x01c\x01\x02\x91\xa1f\xa1e"
    assert decode_envelope(encode_envelope(ending)) == ending


def test_ending_has_its_origin_as_a_last_field():
    ending = Delivery("a", None, b"c", 1, 2, [], "", "o")
    assert encode_envelope(ending) == b"fpe\x01\x98\xa1a\xc0\xc4\x01c\x01\x02\x90\xa0\xa1o"
    assert decode_envelope(encode_envelope(ending)) == ending


def test_resent_proposal_has_the_index_as_a_fourth_field():
    resent = as_resent(b"fpe\x01\x93\xa1a\x93\x01\x02\x03\xc4\x01c", 9)
    assert resent == b"fpe\x01\x94\xa1a\x93\x01\x02\x03\xc4\x01c\x09"
    assert decode_envelope(resent) == Resent("a", Retention(1, 2, 3), b"c", 9)
