"""The state file of a file resource: its ledger and pending writes."""

from typing import Any

import msgspec

from ...base.errors import ConfigurationError
from ..common.ledger.bounded_ledger import BoundedLedger

FORMAT = 1


class Move(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A staged file to be renamed to ``path``."""

    path: str
    staged: str


class Extension(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Data to be written at ``offset``."""

    path: str
    offset: int
    data: bytes


class _Stored(msgspec.Struct, forbid_unknown_fields=True):
    format: int
    revision: str
    """An identifier that is different for each commit."""
    ledger: Any
    lines: dict[str, int]
    moves: list[Move] = []
    extensions: list[Extension] = []


class State:
    def __init__(self, resource: str, kept: int, data: bytes | None) -> None:
        """Load the state from ``data``, which :meth:`encode` made. Raises :class:`ConfigurationError`.

        ``data`` is None for a new resource.
        """
        try:
            stored = _Stored(FORMAT, "", None, {}) if data is None else msgspec.json.decode(data, type=_Stored)
            if stored.format != FORMAT:
                raise ValueError(f"its format is {stored.format}, and this version writes {FORMAT}")
            self.ledger = BoundedLedger(resource, kept, stored.ledger)
        except ValueError as error:  # msgspec's errors are ValueErrors too.
            raise ConfigurationError(
                f"resource {resource!r}: its state file cannot be read: {error}",
                next_step="restore it from a backup of the whole folder; without it the fence is lost",
            ) from error
        self.revision = stored.revision
        self.lines = stored.lines
        self.moves = stored.moves
        self.extensions = stored.extensions

    def encode(self, revision: str) -> bytes:
        self.revision = revision
        ledger = self.ledger.to_builtins()
        return msgspec.json.encode(_Stored(FORMAT, revision, ledger, self.lines, self.moves, self.extensions)) + b"\n"
