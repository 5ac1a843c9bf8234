"""Framed connections: write batching, pings and the detection of silence."""

import asyncio
from typing import Any

from fencepost.transport.connection import GATHERED_BYTES_MAX, STUCK_FRAME_SWEEPS, FramedConnection
from fencepost.transport.wire.codec import encode_ping, encode_pong
from fencepost.transport.wire.framing import encode_frame

from .connection_helpers import FakeTransport


class Sink(FramedConnection):
    def __init__(self) -> None:
        super().__init__()
        self.got: list[Any] = []

    def received(self, frame_type: int, body: Any) -> None:
        self.got.append(body)
        if len(self.got) == 2:
            self.abort("enough")

    def ponged(self, number: int) -> None:
        self.got.append(f"pong {number}")


def connected() -> tuple[Sink, FakeTransport]:
    connection, transport = Sink(), FakeTransport()
    connection.connection_made(transport)
    return connection, transport


async def a_turn() -> None:
    await asyncio.sleep(0)


async def test_first_frame_is_sent_at_once_and_rest_batched() -> None:
    connection, transport = connected()
    for frame in (b"a", b"b", b"c"):
        connection.write(frame)
    assert transport.writes == [b"a"]
    assert connection.waiting_bytes == 2
    await a_turn()
    assert transport.writes == [b"a", b"bc"]
    await a_turn()
    connection.write(b"d")
    assert transport.writes[-1] == b"d"


async def test_write_batch_is_bounded() -> None:
    connection, transport = connected()
    big = b"x" * (GATHERED_BYTES_MAX // 2)
    for _ in range(10):
        connection.write(big)
    assert connection.waiting_bytes <= GATHERED_BYTES_MAX + len(big)
    await a_turn()
    assert b"".join(transport.writes) == big * 10


async def test_close_flushes_batch_and_abort_discards_it() -> None:
    connection, transport = connected()
    connection.write(b"a")
    connection.write(b"b")
    connection.finish("bye")
    assert transport.writes == [b"a", b"b"]
    connection.write(b"c")
    connection, other = connected()
    connection.write(b"a")
    connection.write(b"b")
    connection.abort("bye")
    await a_turn()
    assert other.writes == [b"a"]
    assert transport.writes == [b"a", b"b"]


async def test_connection_that_does_not_finish_closing_is_aborted_by_the_next_periodic_check() -> None:
    connection, transport = connected()
    connection.finish("bye")
    assert not transport.aborted
    connection.sweep()
    assert transport.aborted


async def test_pings_are_answered_and_other_frames_delivered() -> None:
    connection, transport = connected()
    call = encode_frame(35, b"\x93\x01\xa1m\x80")
    connection.data_received(encode_ping(7) + call * 5)
    assert transport.writes == [encode_pong(7)]
    assert len(connection.got) == 2
    connection.data_received(call)
    assert len(connection.got) == 2


async def test_pings_received_while_writing_is_paused_get_a_single_pong() -> None:
    connection, transport = connected()
    connection.pause_writing()
    for number in range(1, 1000):
        connection.data_received(encode_ping(number))
    assert transport.writes == []
    assert connection.waiting_bytes == 0
    connection.resume_writing()
    await a_turn()
    assert transport.writes == [encode_pong(999)]
    connection.data_received(encode_ping(1000))
    await a_turn()
    assert transport.writes == [encode_pong(999), encode_pong(1000)]


async def test_pongs_are_reported_in_stream_order() -> None:
    connection, _ = connected()
    connection.data_received(encode_pong(3) + encode_frame(35, b"\x93\x01\xa1m\x80"))
    assert [item if isinstance(item, str) else "frame" for item in connection.got] == ["pong 3", "frame"]


async def test_periodic_check_counts_silent_intervals_until_a_byte_arrives() -> None:
    connection, _ = connected()
    assert [connection.sweep() for _ in range(4)] == [0, 1, 2, 3]
    connection.data_received(b"F")
    assert [connection.sweep() for _ in range(2)] == [0, 1]


async def test_a_frame_that_is_never_finished_ends_the_connection() -> None:
    connection, transport = connected()
    frame = encode_frame(35, b"x" * 10_000)
    for at in range(STUCK_FRAME_SWEEPS + 2):
        connection.data_received(frame[at : at + 1])
        connection.sweep()
    assert transport.aborted
    assert connection.why == "timed out in the middle of a frame"
