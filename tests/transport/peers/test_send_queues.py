"""The bounded send queues of one peer."""

import pytest

from fencepost.transport.peers.send_queues import FrameQueue, SendQueues


def queue() -> FrameQueue:
    return FrameQueue(bytes_max=100, count_max=4)


def test_queued_frames_keep_their_order() -> None:
    q = queue()
    for frame in (b"a", b"b", b"c"):
        assert q.add(frame, heartbeat=False) == 0
    assert q.take() == [b"a", b"b", b"c"]
    assert len(q) == q.queued_bytes == 0


def test_newer_heartbeat_replaces_a_queued_one() -> None:
    q = queue()
    for number in range(1000):
        assert q.add(b"beat%d" % number, heartbeat=True) == 0
    assert q.queued_bytes == len(b"beat999")
    assert q.take() == [b"beat999"]


def test_a_heartbeat_does_not_overtake_entries() -> None:
    q = queue()
    q.add(b"beat1", heartbeat=True)
    q.add(b"entries", heartbeat=False)
    q.add(b"beat2", heartbeat=True)
    q.add(b"beat3", heartbeat=True)
    assert q.take() == [b"beat1", b"entries", b"beat3"]


@pytest.mark.scenario("S35")
def test_exceeding_the_byte_limit_drops_the_whole_queue() -> None:
    q = queue()
    q.add(b"x" * 60, heartbeat=False)
    assert q.add(b"y" * 41, heartbeat=False) == 2
    assert len(q) == q.queued_bytes == 0
    assert q.add(b"z" * 60, heartbeat=False) == 0


def test_exceeding_the_frame_limit_drops_the_whole_queue() -> None:
    q = queue()
    for _ in range(4):
        assert q.add(b"x", heartbeat=False) == 0
    assert q.add(b"x", heartbeat=False) == 5


def test_a_frame_larger_than_the_byte_limit_is_accepted_by_an_empty_queue() -> None:
    q = queue()
    assert q.add(b"x" * 1000, heartbeat=False) == 0
    assert q.take() == [b"x" * 1000]


def test_a_heartbeat_after_an_overflow_is_not_merged_with_a_dropped_one() -> None:
    q = queue()
    q.add(b"beat1", heartbeat=True)
    q.clear()
    assert q.add(b"beat2", heartbeat=True) == 0
    assert q.take() == [b"beat2"]


# -- the urgent and the bulk queue together -------------------------------------------------------


class FakeWire:
    """Records what was written. A ping is recorded as ``ping 1``."""

    def __init__(self) -> None:
        self.full = False
        self.written: list[bytes] = []

    def write(self, frame: bytes) -> None:
        self.written.append(frame)

    def ping(self, number: int) -> None:
        self.written.append(b"ping %d" % number)


def lanes() -> tuple[SendQueues, FakeWire]:
    wire = FakeWire()
    return SendQueues(wire, bytes_max=100, count_max=4), wire


def test_snapshot_chunk_is_written_at_once_and_followed_by_a_ping() -> None:
    out, wire = lanes()
    assert out.send_bulk(b"part1") == 0
    assert wire.written == [b"part1", b"ping 1"]
    assert out.queued_bytes == 0


@pytest.mark.requirement(90)
def test_next_chunk_waits_for_pong_but_urgent_frames_do_not() -> None:
    out, wire = lanes()
    out.ping()
    out.send_bulk(b"part1")
    out.send_bulk(b"part2")
    for number in (0, 1):  # An unsolicited pong, or a pong for a ping sent before part1, does not confirm part1.
        out.ponged(number)
    out.send(b"urgent", heartbeat=False)
    assert wire.written == [b"ping 1", b"part1", b"ping 2", b"urgent"]
    assert out.queued_bytes == len(b"part2")
    out.ponged(2)
    assert wire.written[4:] == [b"part2", b"ping 3"]
    assert out.queued_bytes == 0


def test_next_snapshot_chunk_is_sent_once_any_ping_after_the_previous_chunk_is_answered() -> None:
    out, wire = lanes()
    out.send_bulk(b"part1")
    out.send_bulk(b"part2")
    out.ping()
    out.ponged(2)
    assert wire.written == [b"part1", b"ping 1", b"ping 2", b"part2", b"ping 3"]


def test_newer_chunk_replaces_queued_one() -> None:
    out, wire = lanes()
    out.send_bulk(b"part1")
    assert [out.send_bulk(part) for part in (b"part2", b"part3", b"part4")] == [0, 1, 1]
    assert out.queued_bytes == len(b"part4")
    out.ponged(1)
    assert wire.written == [b"part1", b"ping 1", b"part4", b"ping 2"]


def test_urgent_frames_go_before_a_snapshot_chunk_when_the_write_buffer_drains() -> None:
    out, wire = lanes()
    wire.full = True
    out.send_bulk(b"part")
    out.send(b"entries", heartbeat=False)
    out.send(b"beat", heartbeat=True)
    assert wire.written == []
    wire.full = False
    out.drained()
    assert wire.written == [b"entries", b"beat", b"part", b"ping 1"]


def test_full_write_buffer_holds_back_chunk() -> None:
    out, wire = lanes()
    out.send_bulk(b"part1")
    out.send_bulk(b"part2")
    wire.full = True
    out.ponged(1)
    assert wire.written == [b"part1", b"ping 1"]
    wire.full = False
    out.drained()
    assert wire.written == [b"part1", b"ping 1", b"part2", b"ping 2"]


def test_urgent_and_bulk_queues_have_separate_limits() -> None:
    out, wire = lanes()
    wire.full = True
    out.send_bulk(b"p" * 1000)
    assert out.send(b"x" * 90, heartbeat=False) == 0
    assert out.send(b"x" * 90, heartbeat=False) == 2
    wire.full = False
    out.drained()
    assert wire.written == [b"p" * 1000, b"ping 1"]


def test_clear_drops_both_queues() -> None:
    out, wire = lanes()
    wire.full = True
    out.send_bulk(b"part")
    out.send(b"entries", heartbeat=False)
    assert out.clear() == 2
    assert out.queued_bytes == 0
    wire.full = False
    out.drained()
    assert wire.written == []
