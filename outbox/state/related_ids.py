"""The forms of the ids that relate a command to another one: after a database's failover, or as its replacement."""

import hashlib

from .codec import OPERATION_ID_BYTES_MAX

GENERATIONS_MAX = 9
_REUSED = "~reused-"
_GENERATIONS = {str(each): each for each in range(2, GENERATIONS_MAX + 1)}
_TAG = "-8fe7-a90"
"""The version and variant of a UUIDv8, and 20 bits that tell a derived id from the application's own UUIDs."""
_DIGITS_TO_ZERO = str.maketrans(dict.fromkeys("0123456789abcdefABCDEF", "0"))
_NIL_UUID = "00000000-0000-0000-0000-000000000000"
_REPLACED = "~r"
_REPLACEMENTS = {str(each): each for each in range(1, 100)}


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


def is_uuid(operation_id: str) -> bool:
    return operation_id.translate(_DIGITS_TO_ZERO) == _NIL_UUID


def uuid_from(text: str, purpose: bytes) -> str:
    """A hash in the form of a UUIDv4."""
    digits = hashlib.blake2b(text.encode(), digest_size=15, person=purpose).hexdigest()
    return f"{digits[:8]}-{digits[8:12]}-4{digits[12:15]}-8{digits[15:18]}-{digits[18:]}"


def replacement_id(operation_id: str) -> str:
    """The id of the command that replaces this one: ``a~r1`` for ``a``, then ``a~r2``. Empty if it would be too long.

    The replacement of a UUID is another UUID, because a database column or an API may accept only UUIDs.
    """
    if is_uuid(operation_id):
        return uuid_from(operation_id, b"replacement")
    original, _, number = operation_id.rpartition(_REPLACED)
    is_replacement = original and number in _REPLACEMENTS
    successor = f"{original}{_REPLACED}{_REPLACEMENTS[number] + 1}" if is_replacement else f"{operation_id}{_REPLACED}1"
    return successor if operation_id and len(successor.encode(errors="replace")) <= OPERATION_ID_BYTES_MAX else ""
