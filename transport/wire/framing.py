"""Frames on a byte stream, without I/O: bytes in, whole frames out.

A frame is a header of 16 bytes and a body::

    offset  0   magic      2 bytes   "FP"
            2   version    1 byte    1
            3   type       1 byte    a FrameType (codec.py)
            4   group      4 bytes   0: one log per cluster for now
            8   length     4 bytes   of the body
           12   checksum   4 bytes   crc32c of header bytes 0..11 and the body
           16   body

All numbers are big-endian. The checksum covers the header too, so that a damaged type or length
never yields a different frame. Magic and version are checked on arrival, so HTTP or TLS is rejected at its first byte.
The length is checked before any memory is allocated.
"""

from struct import Struct
from typing import NamedTuple

import google_crc32c

from ...base.errors import FrameInvalid

FRAME_VERSION = 1
HANDSHAKE_BODY_BYTES_MAX = 16 * 1024
"""The largest frame body before the handshake, which limits the memory of an unauthenticated connection."""
BODY_BYTES_MAX = 64 * 1024 * 1024
"""The largest frame body after the handshake."""

TRUNCATED = 0x100
"""A flag that the decoder adds to the type of an oversized frame whose body it truncated. It is never sent."""

HEADER_BYTES = 16
_MAGIC = b"FP"
FRAME_START = _MAGIC + bytes((FRAME_VERSION,))
_HEADER = Struct(">2sBBIII")
_CHECKED = Struct(">2sBBII")
_CHECKED_BYTES = 12
_CHECKSUM = Struct(">I")

# Use the C function directly, because the package's Python wrapper has no type annotations.
_crc_of = google_crc32c.value
_crc_extend = google_crc32c.extend


class Frame(NamedTuple):
    type: int
    body: bytes


def encode_frame(frame_type: int, body: bytes) -> bytes:
    """Encode one frame. The group field of the header is always 0."""
    head = _CHECKED.pack(_MAGIC, FRAME_VERSION, frame_type, 0, len(body))
    return head + _CHECKSUM.pack(_crc_extend(_crc_of(head), body)) + body


class _Oversized:
    """Receives a frame that exceeds the size limit. The whole frame is checksummed, but only its start is kept."""

    def __init__(self, header: bytes, head_bytes: int) -> None:
        _, _, self._type, _, self.missing, self._expected = _HEADER.unpack(header)
        self._checksum = _crc_of(header[:_CHECKED_BYTES])
        self._head_bytes = head_bytes
        self.head = bytearray()

    def take(self, data: bytes) -> bytes:
        """Consume the part of ``data`` that belongs to this frame, and return the rest."""
        part = data[: self.missing]
        self.missing -= len(part)
        self._checksum = _crc_extend(self._checksum, part)
        self.head += part[: self._head_bytes - len(self.head)]
        return data[len(part) :]

    def frame(self) -> Frame:
        if self._checksum != self._expected:
            raise FrameInvalid(f"oversized frame of type {self._type} with a wrong checksum")
        return Frame(self._type + TRUNCATED, bytes(self.head))


class FrameDecoder:
    """Splits a byte stream into frames.

    ``limit`` is the largest body. The buffer never exceeds the limit plus a header and one read. An invalid byte sets
    ``failure`` permanently, because frame boundaries cannot be recovered.
    """

    __slots__ = ("_held", "_needed", "_oversized", "failure", "frames", "head_bytes", "limit")

    def __init__(self, limit: int = HANDSHAKE_BODY_BYTES_MAX) -> None:
        self.limit = limit
        self.head_bytes = 0
        """If not 0, a frame over the limit is truncated to this size instead of causing a failure."""
        self._oversized: _Oversized | None = None
        self.failure: FrameInvalid | None = None
        self.frames = 0
        """The number of frames decoded so far, used to distinguish a busy stream from a stuck one."""
        self._held = bytearray()
        self._needed = 0

    @property
    def held_bytes(self) -> int:
        """Bytes of an unfinished frame."""
        return len(self._held) if self._oversized is None else HEADER_BYTES + len(self._oversized.head)

    def feed(self, data: bytes) -> list[Frame]:
        """Return the frames that ``data`` completes. Check ``failure`` afterwards; feeding again raises it.

        Frames before an invalid one are returned, so the result does not depend on read boundaries.
        """
        if self.failure is not None:
            raise self.failure
        held = self._held
        if held:
            held += data
            # A large frame arrives in many reads: nothing is copied until it is whole.
            if len(held) < self._needed:
                return []
            data = bytes(held)
            held.clear()
        frames: list[Frame] = []
        used = 0
        try:
            while True:
                if self._oversized is not None:
                    data, used = self._oversized.take(data[used:]), 0
                    if self._oversized.missing:
                        break
                    frames.append(self._oversized.frame())
                    self._oversized = None
                frame = self._cut(data, used)
                if isinstance(frame, Frame):
                    frames.append(frame)
                    used += HEADER_BYTES + len(frame.body)
                elif frame is None:
                    break
                else:
                    self._oversized = frame
                    used += HEADER_BYTES
        except FrameInvalid as error:
            self.failure = error
            self.frames += len(frames)
            return frames
        if used < len(data):
            held += data[used:] if used else data
        self.frames += len(frames)
        return frames

    def _cut(self, data: bytes, start: int) -> Frame | _Oversized | None:
        """The frame at offset ``start``.

        If it is incomplete, returns None and sets ``_needed`` to the size required.
        """
        available = len(data) - start
        if available < HEADER_BYTES:
            self._needed = HEADER_BYTES if available >= len(FRAME_START) else available + 1
            if available:
                _check_start(data[start : start + len(FRAME_START)])
            return None
        magic, version, frame_type, group, length, checksum = _HEADER.unpack_from(data, start)
        if magic != _MAGIC or version != FRAME_VERSION:
            _check_start(data[start : start + len(FRAME_START)])
        if group:
            raise FrameInvalid(f"frame of group {group}; this version knows only group 0")
        if length > self.limit:
            if self.head_bytes:
                return _Oversized(data[start : start + HEADER_BYTES], self.head_bytes)
            raise FrameInvalid(f"frame of {length} bytes; the limit here is {self.limit} bytes")
        end = start + HEADER_BYTES + length
        if len(data) < end:
            self._needed = HEADER_BYTES + length
            return None
        body = data[start + HEADER_BYTES : end]
        if _crc_extend(_crc_of(data[start : start + _CHECKED_BYTES]), body) != checksum:
            raise FrameInvalid(f"frame of type {frame_type} and {length} bytes with a wrong checksum")
        return Frame(frame_type, body)


def _check_start(start: bytes) -> None:
    if FRAME_START.startswith(start):
        return
    if start[:2] == _MAGIC:
        raise FrameInvalid(
            f"frame format version {start[2]}; this version reads {FRAME_VERSION}",
            next_step="upgrade the older of the two ends",
        )
    raise FrameInvalid(
        f"not a fencepost frame: it starts with {start!r}{_guess(start)}",
        next_step="check the host and port",
    )


def _guess(start: bytes) -> str:
    """Guess which other protocol the invalid bytes belong to, for the log message."""
    if start[:1] == b"\x16":
        return " (looks like a TLS hello)"
    if any(method.startswith(start) for method in (b"GET", b"POST", b"PUT", b"HEAD", b"PRI", b"OPTIONS", b"DELETE")):
        return " (looks like HTTP)"
    return ""
