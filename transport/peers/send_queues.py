"""Two bounded send queues for a slow peer.

The urgent queue holds everything but snapshot chunks. On overflow all of it is dropped, because the peer would reject
the entries after a gap anyway.

The bulk queue holds one chunk. A newer chunk replaces it, and the sender retransmits. A chunk is written only when
nothing urgent is queued and a pong shows that the peer has read the previous chunk. Kernel buffers hold megabytes, so
without that rule many chunks could delay a heartbeat.
"""

from typing import Protocol


class FrameQueue:
    """A FIFO bounded by bytes and count. An empty queue accepts a frame of any size."""

    def __init__(self, *, bytes_max: int, count_max: int) -> None:
        self._bytes_max = bytes_max
        self._count_max = count_max
        self._frames: list[bytes] = []
        self._last_is_heartbeat = False
        self.queued_bytes = 0

    def __len__(self) -> int:
        return len(self._frames)

    def add(self, frame: bytes, *, heartbeat: bool) -> int:
        """Queue a frame, coalescing adjacent heartbeats. On overflow, drop all frames and return their number."""
        frames = self._frames
        if heartbeat and self._last_is_heartbeat:
            self.queued_bytes += len(frame) - len(frames[-1])
            frames[-1] = frame
            return 0
        if frames and (self.queued_bytes + len(frame) > self._bytes_max or len(frames) >= self._count_max):
            return self.clear() + 1
        frames.append(frame)
        self.queued_bytes += len(frame)
        self._last_is_heartbeat = heartbeat
        return 0

    def take(self) -> list[bytes]:
        """Remove and return all frames."""
        frames, self._frames = self._frames, []
        self.queued_bytes = 0
        self._last_is_heartbeat = False
        return frames

    def clear(self) -> int:
        """Drop all frames and return their number."""
        return len(self.take())


class Wire(Protocol):
    """The connection that the queues write to."""

    @property
    def full(self) -> bool:
        """The write buffer is over its limit."""

    def write(self, frame: bytes) -> None: ...

    def ping(self, number: int) -> None: ...


class SendQueues:
    """A connection's two send queues: one for urgent frames and one for snapshot chunks.

    The connection must forward ``drained`` and ``ponged`` to this object.
    """

    def __init__(self, wire: Wire, *, bytes_max: int, count_max: int) -> None:
        self._wire = wire
        self.urgent = FrameQueue(bytes_max=bytes_max, count_max=count_max)
        self._bulk: bytes | None = None
        self._unread_until = 0
        """The number of the ping sent after the last snapshot chunk; 0 once its pong shows that the chunk was read."""
        self.pings = 0

    def send(self, frame: bytes, *, heartbeat: bool) -> int:
        """Write or queue an urgent frame. Returns the number of frames dropped."""
        if not self._wire.full:
            self._wire.write(frame)
            return 0
        return self.urgent.add(frame, heartbeat=heartbeat)

    def send_bulk(self, frame: bytes) -> int:
        """Write or queue a snapshot chunk. Returns the number of frames dropped: 1 if it replaced a queued chunk."""
        dropped = int(self._bulk is not None)
        self._bulk = frame
        self._write_bulk()
        return dropped

    def ping(self) -> None:
        self.pings += 1
        self._wire.ping(self.pings)

    def drained(self) -> None:
        for frame in self.urgent.take():
            self._wire.write(frame)
        self._write_bulk()

    def ponged(self, number: int) -> None:
        if self._unread_until and number >= self._unread_until:
            self._unread_until = 0
            self._write_bulk()

    def _write_bulk(self) -> None:
        if self._bulk is None or self._unread_until or self._wire.full:
            return
        frame, self._bulk = self._bulk, None
        self._wire.write(frame)
        self.ping()
        self._unread_until = self.pings

    @property
    def queued_bytes(self) -> int:
        return self.urgent.queued_bytes + (0 if self._bulk is None else len(self._bulk))

    def clear(self) -> int:
        """Drop all frames and return their number."""
        dropped = self.urgent.clear() + int(self._bulk is not None)
        self._bulk = None
        return dropped
