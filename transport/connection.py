"""The base of peer and client connections: framing, write batching and silence detection.

An :class:`asyncio.Protocol` rather than a stream, so that reads need no task and writes no future.
"""

import asyncio
from collections.abc import Callable
from socket import AF_UNIX
from typing import Any, cast

from ..base.errors import FrameInvalid
from .address import format_address
from .wire.codec import FrameType, decode_body, encode_ping, encode_pong
from .wire.framing import BODY_BYTES_MAX, TRUNCATED, FrameDecoder

_PING = int(FrameType.PING)
_PONG = int(FrameType.PONG)
_PROBES_FROM = 1 << 62
"""Ping numbers above this value are reserved for the method ``probe``."""

GATHERED_BYTES_MAX = 1024 * 1024
STUCK_FRAME_SWEEPS = 120
"""A connection is closed if one frame stays incomplete for this many periodic checks (calls of ``sweep``)."""


class FramedConnection(asyncio.Protocol):
    """A connection that sends and receives frames. All methods run on the event loop."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._decoder = FrameDecoder()
        self._transport: asyncio.Transport | None = None
        self._corked = False
        self._gathered: list[bytes] = []
        self._gathered_bytes = 0
        self._pong_owed: int | None = None
        self._probe_number = _PROBES_FROM
        self._probes: dict[int, Callable[[], None]] = {}
        self.full = False
        """The write buffer is over its limit."""
        self.closed = False
        """Nothing more is sent or received. ``connection_lost`` may still be pending."""
        self.over: asyncio.Future[None] = self._loop.create_future()
        """Done when the connection is gone and ``ended`` has run."""
        self.why = ""
        """The reason for closing."""
        self.heard = True
        """Whether any bytes have arrived since the last call of ``sweep``."""
        self.silent_sweeps = 0
        self._stuck_sweeps = 0
        self._stuck_at = 0

    def fileno(self) -> int:
        """The socket's descriptor; -1 if there is none."""
        socket = None if self._transport is None else self._transport.get_extra_info("socket")
        return -1 if socket is None else int(socket.fileno())

    def opened(self) -> None:
        """The connection is open; nothing has been sent or received."""

    def received(self, frame_type: int, body: Any) -> None:
        """Handle a decoded frame. Raise :class:`FrameInvalid` if it is unexpected."""
        raise NotImplementedError

    def ended(self) -> None:
        """The connection is gone, for the reason in ``why``. Called once."""

    def ponged(self, number: int) -> None:
        """Called when a pong arrives, which proves that the other end has read everything sent before that ping.

        A pong with number 0 is unsolicited and proves nothing.
        """

    def overflowed(self) -> None:
        """The write buffer went over its limit."""

    def drained(self) -> None:
        """The write buffer drained after ``overflowed``."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        # uvloop's transports do not inherit from asyncio's classes, so isinstance would fail.
        self._transport = cast(asyncio.Transport, transport)
        self.opened()

    def data_received(self, data: bytes) -> None:
        transport = self._transport
        if transport is None or transport.is_closing():
            return
        self.heard = True
        decoder = self._decoder
        for frame_type, body in decoder.feed(data):
            try:
                value: Any = decode_body(frame_type, body) if frame_type < TRUNCATED else body
                if frame_type == _PING:
                    self._pong(value.number)
                elif frame_type != _PONG:
                    self.received(frame_type, value)
                elif value.number in self._probes:
                    self._probes.pop(value.number)()
                else:
                    self.ponged(value.number)
            except FrameInvalid as error:
                self.invalid(error)
            if transport.is_closing():
                return  # Discard the rest of this read.
        if decoder.failure is not None:
            self.invalid(decoder.failure)

    def pause_writing(self) -> None:
        self.full = True
        self.overflowed()

    def resume_writing(self) -> None:
        self.full = False
        if self._pong_owed is not None:
            number, self._pong_owed = self._pong_owed, None
            self.write(encode_pong(number))
        self.drained()

    def _pong(self, number: int) -> None:
        if self.full:
            # The write buffer is full. Remember only the latest ping, and answer it when the buffer drains.
            self._pong_owed = number
        else:
            self.write(encode_pong(number))

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.why:
            self.why = str(exc) if exc is not None else "closed by the other end"
        self.closed = True
        self._gathered.clear()
        try:
            self.ended()
        finally:
            if not self.over.done():
                self.over.set_result(None)

    def allow_full_frames(self) -> None:
        """Lift the small frame size limit that applies during the handshake."""
        self._decoder.limit = BODY_BYTES_MAX

    def write(self, frame: bytes) -> None:
        """Send the first frame of a loop iteration immediately, and batch the rest into one system call."""
        if self.closed or self._transport is None:
            return
        if self._corked:
            self._gathered.append(frame)
            self._gathered_bytes += len(frame)
            if self._gathered_bytes > GATHERED_BYTES_MAX:
                self._uncork()  # Flush now, so that the write limit applies.
            return
        self._corked = True
        self._loop.call_soon(self._uncork)
        self._send(frame)

    def _uncork(self) -> None:
        self._corked = False
        gathered = self._gathered
        if not gathered or self.closed or self._transport is None:
            return
        self._gathered = []
        self._gathered_bytes = 0
        self._send(gathered[0] if len(gathered) == 1 else b"".join(gathered))

    def _send(self, data: bytes) -> None:
        # Between a reset and ``connection_lost``, asyncio ignores a write and uvloop raises.
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(data)

    @property
    def waiting_bytes(self) -> int:
        """Bytes buffered in this process."""
        if self._transport is None or self.closed:
            return 0
        return self._transport.get_write_buffer_size() + self._gathered_bytes

    def limit_writes(self, high_bytes: int) -> None:
        """Call ``overflowed`` when the write buffer exceeds ``high_bytes``."""
        assert self._transport is not None
        self._transport.set_write_buffer_limits(high=high_bytes, low=high_bytes // 4)

    def invalid(self, error: FrameInvalid) -> None:
        """The other end violated the protocol."""
        self.abort(error.message)

    def finish(self, why: str) -> None:
        """Send the buffered data and close.

        If data is still unsent at the next ``sweep``, the connection is aborted.
        """
        if not self.closed and self._transport is not None:
            self._uncork()
            self.why = self.why or why
            self.closed = True
            self._transport.close()

    def abort(self, why: str) -> None:
        """Close immediately, discarding buffered data."""
        self.why = self.why or why
        self.closed = True
        if self._transport is not None:
            self._transport.abort()

    def sweep(self) -> int:
        """Check the connection, once per interval. Returns the number of consecutive intervals without incoming data.

        Intervals are counted instead of timed, so that a process that was paused does not drop healthy links.
        """
        if self.closed:
            # The connection is closing and has had one interval to send its buffered data, so abort it.
            self.abort(self.why)
            return self.silent_sweeps
        self.silent_sweeps = 0 if self.heard else self.silent_sweeps + 1
        self.heard = False
        decoder = self._decoder
        if not decoder.held_bytes or decoder.frames != self._stuck_at:
            self._stuck_sweeps = 0
            self._stuck_at = decoder.frames
        else:
            self._stuck_sweeps += 1
            if self._stuck_sweeps > STUCK_FRAME_SWEEPS:
                self.abort("timed out in the middle of a frame")
        return self.silent_sweeps

    @property
    def in_mid_frame(self) -> bool:
        return self._decoder.held_bytes > 0

    def ping(self, number: int) -> None:
        self.write(encode_ping(number))

    def probe(self, alive: Callable[[], None]) -> None:
        """Send a ping, and call ``alive`` when its pong arrives, which proves that the other end is still running."""
        self._probe_number += 1
        self._probes[self._probe_number] = alive
        self.ping(self._probe_number)

    @property
    def is_local(self) -> bool:
        """Whether the other end is in this process (``Acceptor.connect_locally``)."""
        socket = None if self._transport is None else self._transport.get_extra_info("socket")
        return getattr(socket, "family", None) == AF_UNIX

    def remote_address(self) -> str:
        return "local" if self.is_local else self._address("peername")

    def local_address(self) -> str:
        return self._address("sockname")

    def _address(self, end: str) -> str:
        if self._transport is None:
            return "?"
        name = self._transport.get_extra_info(end)
        return format_address(name[0], name[1]) if isinstance(name, tuple) and len(name) >= 2 else str(name or "?")
