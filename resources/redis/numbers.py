"""Finds the arguments that Redis would refuse as numbers. The server cannot be asked without applying the command."""

import re
from collections.abc import Sequence

from ...base.values import shown
from ..common.sql.values import NUMBER_TEXT
from ..common.templates.template import NotBindable

_INTEGERS = {
    **dict.fromkeys((b"INCRBY", b"DECRBY", b"SETEX", b"PSETEX", b"SETRANGE", b"LPOP", b"RPOP", b"LREM", b"LSET"), (2,)),
    **dict.fromkeys((b"EXPIRE", b"PEXPIRE", b"EXPIREAT", b"PEXPIREAT", b"SPOP", b"ZPOPMIN", b"ZPOPMAX"), (2,)),
    **dict.fromkeys((b"SETBIT", b"LTRIM", b"ZREMRANGEBYRANK"), (2, 3)),
    b"HINCRBY": (3,),
}
"""For each command, the positions of its words that are integers."""
_FLOATS = {b"INCRBYFLOAT": (2,), b"HINCRBYFLOAT": (3,), b"ZINCRBY": (2,)}
_EXPIRY_OPTIONS = (b"EX", b"PX", b"EXAT", b"PXAT")
_ZADD_OPTIONS = (b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR")

_INTEGER = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_FLOAT = re.compile(rb"[+-]?((\d+(\.\d*)?|\.\d+)(e[+-]?\d+)?|0x[\da-f.]+(p[+-]?\d+)?|inf(inity)?)", re.IGNORECASE)


def check_numbers(commands: Sequence[Sequence[bytes]]) -> None:
    """Raises :class:`NotBindable`."""
    for words in commands:
        integers, floats = _positions(words)
        for position, word in enumerate(words):
            if position in integers and not (_INTEGER.fullmatch(word) and -(1 << 63) <= int(word) < 1 << 63):
                raise _refusal(words[0], "an integer of 64 bits", word)
            if position in floats and not _FLOAT.fullmatch(word):
                raise _refusal(words[0], "a number", word)


def check_finite(words: Sequence[bytes], written: Sequence[str]) -> None:
    """Refuse a number that Redis would take although it is no plain one, such as ``inf`` or ``0x10``, unless the effect
    itself has ``written`` it. Raises :class:`NotBindable`."""
    for position in _positions(words)[1]:
        text = words[position].decode(errors="replace") if position < len(words) else "0"
        if not NUMBER_TEXT.fullmatch(text) and text != written[position]:
            raise _refusal(words[0], "a number", words[position])


def _positions(words: Sequence[bytes]) -> tuple[Sequence[int], Sequence[int]]:
    """The positions of a command's integers, and those of its other numbers."""
    name = words[0]
    if name == b"SET":
        return [at + 1 for at in range(3, len(words)) if words[at].upper() in _EXPIRY_OPTIONS], ()
    if name == b"ZADD":
        first = next((at for at in range(2, len(words)) if words[at].upper() not in _ZADD_OPTIONS), len(words))
        return (), range(first, len(words), 2)
    return _INTEGERS.get(name, ()), _FLOATS.get(name, ())


def _refusal(name: bytes, wanted: str, word: bytes) -> NotBindable:
    return NotBindable(f"{name.decode()} takes {wanted}, and would get {shown(word.decode(errors='replace'))}")
