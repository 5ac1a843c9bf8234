"""Finds the request that made a client's frame too large, so that it alone is refused.

A client ends a batch with the request that takes it over 2 MiB. The head of an oversized frame therefore holds all
other requests whole, followed by the id of the large one.
"""

from typing import Any

import msgpack

from ...base.errors import FrameInvalid
from .codec import FrameType, decode_body

HEAD_BYTES = 4 * 1024 * 1024


def split_oversized(frame_type: int, head: bytes) -> tuple[list[Any], int]:
    """The complete requests in ``head``, and the id of the truncated one. Raises :class:`FrameInvalid`."""
    reader = msgpack.Unpacker()
    reader.feed(head)
    try:
        complete = []
        if frame_type in (FrameType.SUBMIT, FrameType.PROPOSE):
            rows = [reader.unpack() for _ in range(reader.read_array_header() - 1)]
            complete = decode_body(frame_type, msgpack.packb(rows))
        elif frame_type != FrameType.CALL:
            raise ValueError("not a request")
        reader.read_array_header()
        return complete, int(reader.unpack())
    except (msgpack.UnpackException, ValueError, TypeError, OverflowError) as error:
        raise FrameInvalid(f"oversized frame of type {frame_type} that cannot be split into requests") from error
