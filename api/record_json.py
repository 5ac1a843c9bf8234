"""The JSON form of a log's records, which HTTP and deliveries use."""

import dataclasses
from typing import Any

import msgspec

from ..base import values
from ..base.members import members, walk
from .proposals.codec import Codec, MsgpackCodec, fields_of

_MSGPACK_CONTAINERS = frozenset([*range(0x80, 0xA0), *range(0xDC, 0xE0)])
"""The first bytes of msgpack's maps and arrays. No JSON text begins with one of them."""


class JsonForm:
    """Converts a record's data. ``codec`` is None in a log of bytes. Both methods raise ``ValueError``."""

    def __init__(self, codec: Codec[Any] | None = None, record_type: Any = bytes) -> None:
        self._codec = codec
        self._record_type = record_type

    @property
    def is_typed(self) -> bool:
        return self._codec is not None

    def to_json(self, data: bytes) -> bytes:
        """The data as JSON on one line.

        A log of bytes has JSON as it was sent, or the msgpack of a Python client that has a type of record.
        """
        try:
            if self._codec is not None and type(self._codec) is not MsgpackCodec:
                return values.encode(self._codec.decode(data))
            # The log's type is not used, because an older program's would silently drop the fields that it lacks.
            if self._codec is not None or (data and data[0] in _MSGPACK_CONTAINERS):
                return values.encode(msgspec.msgpack.decode(data))
            values.parse(data)
            return msgspec.json.format(data, indent=-1)
        except ValueError:
            raise
        except Exception as error:  # A custom codec may raise anything.
            raise ValueError(repr(error)) from error

    def from_json(self, text: bytes) -> bytes:
        """The data to store for this JSON text, which the caller has parsed. Only a type of record changes it."""
        if self._codec is None or self._record_type is bytes:
            return text
        try:
            record = values.typed_decoder(self._record_type).decode(text)
            values.check_finite(given := values.parse(text), record)
            if (fields := fields_of(self._codec, in_models=True)) and (lost := fields.unknown_in(given)):
                raise ValueError(f"the type has no field {', '.join(map(repr, sorted(lost)))}")
            _set_defaults(record)
            return self._codec.encode(record)
        except Exception as error:  # A model's validators may raise anything.
            raise ValueError(str(error)) from error


def _set_defaults(record: object) -> None:
    """msgspec leaves a dataclass's default on the class, and then does not encode it. SQL and HTTP would miss it."""
    for _, each in walk(record):
        if dataclasses.is_dataclass(each):
            for name, member in members(each).items():
                object.__setattr__(each, name, member)
