"""The forms of the ids that relate a command to another one: after a database's failover, or as its replacement."""

from __future__ import annotations

import hashlib
import re

from .codec import OPERATION_ID_BYTES_MAX

GENERATIONS_MAX = 9
_REUSED = "~reused-"
_GENERATIONS = {str(each): each for each in range(2, GENERATIONS_MAX + 1)}
_TAG = "-8fe7-a90"
"""The version and variant of a UUIDv8, and 20 bits that tell a derived id from the application's own UUIDs."""
_UUID = re.compile(r"[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}")
_REPLACEMENT = re.compile(r"(.+)~r([1-9][0-9]{0,2})", re.DOTALL)


def derived_id(*parts: str) -> str:
    digits = hashlib.blake2b("\n".join(parts).encode(errors="replace"), digest_size=16).hexdigest()
    return f"{digits[:8]}-{digits[8:12]}{_TAG}{digits[12]}-{digits[13:25]}"


def is_derived(operation_id: str) -> bool:
    """Whether it is the default id of a database handler's row, or a successor of one."""
    return operation_id[13:22] == _TAG and len(original_of(operation_id)) == 36


def _split(operation_id: str) -> tuple[str, int]:
    original, _, number = operation_id.rpartition(_REUSED)
    return (original, _GENERATIONS[number]) if original and number in _GENERATIONS else (operation_id, 1)


def original_of(operation_id: str) -> str:
    return _split(operation_id)[0]


def successor_of(operation_id: str) -> str:
    """The id for a row whose own id is a lost row's. Empty if the suffix does not fit, or it was reused too often."""
    original, generation = _split(operation_id)
    successor = f"{original}{_REUSED}{generation + 1}"
    fits = len(successor.encode(errors="replace")) <= OPERATION_ID_BYTES_MAX
    return successor if fits and generation < GENERATIONS_MAX else ""


def replacement_id(operation_id: str) -> str:
    """The id of the command that replaces this one: ``a~r1`` for ``a``, then ``a~r2``. Empty if it would be too long.

    A UUID is followed by another UUID, because a column or a provider may accept nothing else.
    """
    if _UUID.fullmatch(operation_id):
        digits = hashlib.blake2b(operation_id.encode(), digest_size=15, person=b"replacement").hexdigest()
        return f"{digits[:8]}-{digits[8:12]}-4{digits[12:15]}-8{digits[15:18]}-{digits[18:]}"
    earlier = _REPLACEMENT.fullmatch(operation_id)
    successor = f"{earlier[1]}~r{int(earlier[2]) + 1}" if earlier else f"{operation_id}~r1"
    return successor if operation_id and len(successor.encode(errors="replace")) <= OPERATION_ID_BYTES_MAX else ""
