"""Framing yields the same frames however the stream is split, and refuses everything else."""

from random import Random
from struct import pack

import pytest

from fencepost.base.errors import FrameInvalid
from fencepost.transport.wire.framing import HANDSHAKE_BODY_BYTES_MAX, HEADER_BYTES, Frame, FrameDecoder, encode_frame

from ..samples import BODIES

FRAMES = [Frame(1, b""), Frame(20, b"x"), Frame(33, b"hello world" * 3), Frame(5, b"\x00" * 7)]
STREAM = b"".join(encode_frame(frame.type, frame.body) for frame in FRAMES)


def decode(chunks: list[bytes], limit: int = HANDSHAKE_BODY_BYTES_MAX) -> tuple[list[Frame], FrameInvalid | None]:
    decoder = FrameDecoder(limit)
    frames: list[Frame] = []
    for chunk in chunks:
        if decoder.failure is None:
            frames += decoder.feed(chunk)
    return frames, decoder.failure


def test_any_split_into_three_parts_gives_the_same_frames() -> None:
    for first in range(len(STREAM) + 1):
        for second in range(first, len(STREAM) + 1):
            assert decode([STREAM[:first], STREAM[first:second], STREAM[second:]]) == (FRAMES, None)


def test_frames_decode_when_fed_one_byte_at_a_time() -> None:
    decoder = FrameDecoder()
    frames = [frame for at in range(len(STREAM)) for frame in decoder.feed(STREAM[at : at + 1])]
    assert frames == FRAMES
    assert decoder.held_bytes == 0
    assert decoder.frames == len(FRAMES)


def test_real_frames_decode_after_random_splits() -> None:
    random = Random(20)
    stream = b"".join(frame for _, _, frame in BODIES) * 3
    whole, failure = decode([stream])
    assert failure is None
    assert len(whole) == 3 * len(BODIES)
    for _ in range(200):
        cuts = sorted(random.randrange(len(stream) + 1) for _ in range(random.randrange(40)))
        chunks = [stream[a:b] for a, b in zip([0, *cuts], [*cuts, len(stream)], strict=True)]
        assert decode(chunks) == (whole, None)


def test_a_flipped_bit_never_gives_another_frame() -> None:
    starts = [sum(HEADER_BYTES + len(f.body) for f in FRAMES[:n]) for n in range(len(FRAMES))]
    of_lengths = {start + at for start in starts for at in range(8, 12)}
    for bit in range(len(STREAM) * 8):
        damaged = bytearray(STREAM)
        damaged[bit // 8] ^= 1 << bit % 8
        frames, failure = decode([bytes(damaged)])
        # The frames before the damage are returned; the damaged frame and later ones are not.
        untouched = sum(start + HEADER_BYTES + len(f.body) <= bit // 8 for start, f in zip(starts, FRAMES, strict=True))
        assert frames == FRAMES[:untouched], bit
        # The decoder may keep waiting only if the damage increased a length field within the limit.
        assert failure is not None or bit // 8 in of_lengths, bit


def test_damage_is_found_wherever_the_stream_is_cut() -> None:
    for at in range(len(STREAM)):
        damaged = bytearray(STREAM)
        damaged[at] ^= 0xFF
        whole = decode([bytes(damaged)])
        single = decode([bytes(damaged[i : i + 1]) for i in range(len(damaged))])
        assert single[0] == whole[0]
        assert (single[1] is None) == (whole[1] is None)


@pytest.mark.scenario("S37")
def test_seeded_garbage_is_refused_and_never_a_frame() -> None:
    random = Random(37)
    for _ in range(2_000):
        garbage = random.randbytes(random.randrange(1, 80))
        frames, _ = decode([garbage])
        assert frames == []


def test_garbage_after_valid_prefix_is_refused() -> None:
    random = Random(38)
    refused = 0
    for _ in range(2_000):
        frames, failure = decode([STREAM[:3] + random.randbytes(60)])
        assert frames == []
        refused += failure is not None
    assert refused > 1_900


@pytest.mark.scenario("S37")
def test_huge_declared_length_is_refused_before_the_body_arrives() -> None:
    head = b"FP\x01\x01" + pack(">III", 0, 0xFFFFFFFF, 0)
    decoder = FrameDecoder()
    assert decoder.feed(head) == []
    assert decoder.failure is not None
    assert "4294967295 bytes; the limit here is 16384" in decoder.failure.message
    assert decoder.held_bytes == 0


def test_the_frame_size_limit_is_exact_and_can_be_raised() -> None:
    body = b"b" * HANDSHAKE_BODY_BYTES_MAX
    assert decode([encode_frame(1, body)]) == ([Frame(1, body)], None)
    larger = encode_frame(1, body + b"b")
    assert decode([larger])[1] is not None
    assert decode([larger], limit=len(body) + 1) == ([Frame(1, body + b"b")], None)


def test_the_decoders_buffer_is_bounded_by_the_frame_size_limit() -> None:
    decoder = FrameDecoder(limit=1000)
    decoder.feed(encode_frame(1, b"x" * 1000)[:-1])
    assert decoder.held_bytes == HEADER_BYTES + 999
    assert len(decoder.feed(b"x")) == 1
    assert decoder.held_bytes == 0


@pytest.mark.scenario("S37")
@pytest.mark.parametrize(
    ("stranger", "says"),
    [
        (b"GET / HTTP/1.1\r\n\r\n", "looks like HTTP"),
        (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", "looks like HTTP"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", "looks like a TLS hello"),
        (b"\xff\xff\xff\xff", "not a fencepost frame"),
        (b"\x00" * 16, "not a fencepost frame"),
    ],
)
def test_foreign_protocol_is_refused_and_named(stranger: bytes, says: str) -> None:
    _, failure = decode([stranger])
    assert failure is not None
    assert says in failure.message
    # The first byte alone is enough for the refusal.
    assert decode([stranger[:1]])[1] is not None


@pytest.mark.requirement(107)
def test_a_frame_of_another_protocol_version_is_refused_with_that_version_named() -> None:
    frame = bytearray(encode_frame(1, b""))
    frame[2] = 9
    _, failure = decode([bytes(frame)])
    assert failure is not None
    assert "format version 9" in failure.message
    assert failure.next_step


def test_a_frame_for_another_raft_group_is_refused() -> None:
    _, failure = decode([b"FP\x01\x01" + pack(">III", 1, 0, 0)])
    assert failure is not None
    assert "group 1" in failure.message


def test_frames_before_an_invalid_one_are_returned_and_the_decoder_then_stays_failed() -> None:
    decoder = FrameDecoder()
    assert decoder.feed(STREAM + b"GET /") == FRAMES
    assert decoder.failure is not None
    with pytest.raises(FrameInvalid):
        decoder.feed(STREAM)


def test_a_whole_header_with_another_magic_number_is_named_as_foreign() -> None:
    _, failure = decode([b"XX" + encode_frame(1, b"")[2:]])
    assert failure is not None
    assert "not a fencepost frame" in failure.message
