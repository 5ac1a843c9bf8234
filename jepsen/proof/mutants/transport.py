"""Bugs in the framing and encoding of messages."""

from __future__ import annotations

from ....transport.wire import codec
from ....transport.wire.framing import FrameDecoder
from .mutant import mutants_of

_mutant = mutants_of("transport")


MUTANTS = (
    _mutant(
        "the checksum of a frame is not compared",
        FrameDecoder._cut,
        "if _crc_extend(_crc_of(data[start : start + _CHECKED_BYTES]), body) != checksum:",
        "if False:",
    ),
    _mutant(
        "the lowest bit of a term is lost on the wire",
        codec.encode_message,
        "_encode(message)",
        "_encode(message._replace(term=message.term & ~1) if hasattr(message, 'term') else message)",
    ),
)
