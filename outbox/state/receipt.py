"""A receipt is stored with a command, and says where it is from: a row of a source, or an entry of a state machine.

The two kinds differ in length.
"""

from collections.abc import Callable
from functools import partial
from math import isclose
from struct import Struct
from typing import NamedTuple

import google_crc32c

_LAYOUT = Struct(">Iqqd")
RECEIPT_BYTES = _LAYOUT.size
_OF_MACHINE = Struct(">Q?")
machine_receipt: Callable[[int, bool], bytes] = _OF_MACHINE.pack
"""Encodes the index of the entry that has enqueued a command, and whether the command was invalid."""


def is_of_row(receipt: bytes) -> bool:
    return len(receipt) == RECEIPT_BYTES


def enqueuing_entry(receipt: bytes) -> int | None:
    return _OF_MACHINE.unpack(receipt)[0] if len(receipt) == _OF_MACHINE.size else None


def was_invalid(receipt: bytes) -> bool:
    """Whether a machine's command became a dead letter because it could not be accepted. It must never run."""
    return len(receipt) == _OF_MACHINE.size and bool(receipt[-1])


class Receipt(NamedTuple):
    table: int
    """The :func:`table_number` of the row's table."""
    serial: int
    """The serial of the latest stamp when the row was read. The row is deleted with a higher one."""
    row_id: int
    created_s: float

    @classmethod
    def decode(cls, data: bytes) -> Receipt:
        return cls._make(_LAYOUT.unpack(data))

    def is_for(self, created_s: float | None) -> bool:
        """Whether the row that now has this row id is the one that was taken. Servers differ in rounding."""
        return created_s is not None and isclose(created_s, self.created_s, rel_tol=0, abs_tol=1e-6)


def table_number(name: str) -> int:
    """Stands for the history in a table's stamp, or for the source's name before the first stamp."""
    return int(google_crc32c.value(name.encode()))


def receipt_encoder(table: int, serial: int) -> Callable[[int, float], bytes]:
    """A function that encodes the receipt for a row's id and time of creation."""
    return partial(_LAYOUT.pack, table, serial)
