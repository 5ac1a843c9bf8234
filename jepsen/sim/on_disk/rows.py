"""The state of the simulated application on disk: one row for each change.

A repeated or missing change therefore stays visible, and the state at an earlier index is a prefix of the rows.
"""

import json
from collections.abc import Iterable

from msgspec.structs import replace

from ....base.errors import ProposalRejected
from ....machines.protocols import ApplyContext
from ....raft.core.entry import Entry
from ..application import FOR_REGISTERS, journal_entry
from ..enqueuing import enqueue_steps
from ..registers import Registers

Row = tuple[int, int, str]
"""A log index, the machine's version there, and the command."""
REJECTED = "no"
"""The command that is always rejected."""
MIGRATION = '["migrate"]'
_ROWS_IN_A_CHUNK = 20


class Rows:
    def __init__(self, version: int) -> None:
        self.machine_version = version
        self.replace(())

    def replace(self, rows: Iterable[Row]) -> None:
        self.rows: list[Row] = []
        self.registers = Registers()
        for row in rows:
            self._add(row)

    def apply(self, context: ApplyContext, command: str) -> str:
        if command == REJECTED:
            raise ProposalRejected(f"rejected after {len(self.rows)} rows")
        enqueue_steps(context, command)
        return self._add((context.index, context.version, command.rstrip()))

    def migrate(self, context: ApplyContext) -> None:
        self.apply(context, MIGRATION)

    def _add(self, row: Row) -> str:
        """A command that is not for the registers gets a result that no other command has."""
        self.rows.append(row)
        return self.registers.execute(row[2].encode()).decode() or str(len(self.rows))

    def state_digest(self) -> bytes:
        return self.registers.state_digest()


def encode_rows(rows: list[Row]) -> list[bytes]:
    return [json.dumps(rows[at : at + _ROWS_IN_A_CHUNK]).encode() for at in range(0, len(rows), _ROWS_IN_A_CHUNK)]


def decode_rows(chunks: Iterable[bytes]) -> list[Row]:
    return [tuple(row) for chunk in chunks for row in json.loads(chunk)]


def enveloped(entry: Entry) -> Entry:
    """Turn a plain proposal for the registers into a command without an id."""
    is_plain = entry.data.startswith(FOR_REGISTERS)
    return replace(entry, data=journal_entry("", entry.data.decode())) if is_plain else entry
