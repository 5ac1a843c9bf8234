"""The log that a check applies, and the comparison of what its runs have seen."""

import sqlite3
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from ....api.proposals.codec import Codec
from ....api.proposals.envelope import Status, decode_result, decode_version, proposal_in
from ....base.errors import ProposalRejected
from ....base.units import SECOND
from ....machines.applying.applier import CannotApply, ProposalApplier
from ....machines.applying.dedupe import Ids
from ....machines.applying.error_text import rejection_text
from ....machines.machine_codecs import codecs_of
from ....outbox.state.codec import Enqueued
from ....raft.core.entry import Entry, EntryKind
from .flat import Flat, difference, flatten

POINTS_MAX = 32
"""States are compared, and snapshots taken, at about this many points in the list of commands. Results are compared
after every command.
"""
REJECTED = "result (rejection)"
_FIRST_TIME_NS = 1_700_000_000 * SECOND

Trace = dict[int, Flat]
"""Maps a number of applied entries to the last one's result and, for some numbers, the machine's state."""


class StateMachineFaulty(AssertionError):
    """Raised by :func:`check_state_machine`. The message names the proposal and the value that differs."""


@dataclass(frozen=True)
class Script:
    make: Callable[..., Any]
    entries: list[bytes]
    """Commands, and the entries that raise the version. They are numbered from 1."""
    state: Callable[[Any], object] | None
    commands: Codec[Any] | None
    results: Codec[Any] | None
    on_disk: bool

    @property
    def end(self) -> int:
        return len(self.entries)

    @property
    def points(self) -> list[int]:
        return [*range(0, self.end, self.end // POINTS_MAX + 1), self.end]

    def codecs(self, machine: Any) -> tuple[Codec[Any], Codec[Any]]:
        return codecs_of(machine, self.commands, self.results)

    @cached_property
    def _versions(self) -> list[int]:
        """For each entry, the version to which it migrates, or 0 if it is not a migration."""
        return [decode_version(proposal_in(data)) or 0 for data in self.entries]

    @cached_property
    def _enqueued(self) -> dict[int, Sequence[Enqueued]]:
        """What each entry has enqueued when it was first applied."""
        return {}

    def ids_at(self, number: int) -> Ids:
        """What a node would have from its snapshot and its log, after so many entries."""
        ids = Ids()
        for each in range(1, number + 1):
            ids.commands.note(self._enqueued.get(each, ()), may_return=False)
        return ids

    def version_at(self, number: int) -> int:
        return max([1, *self._versions[:number]])

    @cached_property
    def migrations(self) -> list[int]:
        return [number for number, version in enumerate(self._versions, 1) if version]

    def batch_start(self, number: int) -> int:
        """The earliest entry after which a batch that ends with ``number`` can begin. A migration has its own batch."""
        return max([0, *(min(each, number - 1) for each in self.migrations if each <= number)])

    def time_at(self, number: int) -> int:
        return _FIRST_TIME_NS + number * SECOND

    def name(self, number: int) -> str:
        return self._migration(number) or f"proposal {self._commands(number)}"

    def after(self, number: int) -> str:
        return "after " + (self._migration(number) or f"{self._commands(number)} proposals")

    def _commands(self, number: int) -> int:
        return number + 1 - self.version_at(number)

    def _migration(self, number: int) -> str:
        version = number and self._versions[number - 1]
        return f"the migration to version {version}" if version else ""

    def apply(self, number: int, adapter: ProposalApplier[Any, Any], results: Codec[Any]) -> Flat:
        """Apply one entry, and return its result with what it has enqueued."""
        entry = Entry(number, 1, EntryKind.EMBEDDED, self.time_at(number), self.entries[number - 1])
        try:
            answer = adapter.apply(entry)
            if invalid := [each.error for each in adapter.enqueued if each.error]:
                raise StateMachineFaulty(f"{self.name(number)} enqueued an invalid command: {invalid[0]}")
            self._enqueued.setdefault(number, adapter.enqueued)
            enqueued = flatten(adapter.enqueued, "result.enqueued") if adapter.enqueued else {}
            if self._migration(number):
                return enqueued
            if (verdict := decode_result(answer)).status == Status.APPLIED:
                return flatten(results.decode(verdict.result), "result") | enqueued
            if verdict.status == Status.REJECTED:  # A recorded entry returns its rejection, and does not raise.
                return {REJECTED: repr(verdict.reason)}
        except StateMachineFaulty:
            raise
        except Exception as raised:
            error = (raised.__cause__ or raised) if isinstance(raised, CannotApply) else raised
            # A statement that a machine may never run, such as one with random(), is rejected too. That is no answer
            # of the application's.
            is_forbidden = isinstance(error.__cause__, sqlite3.NotSupportedError)
            if isinstance(error, ProposalRejected) and not (is_forbidden or self._migration(number)):
                return {REJECTED: repr(rejection_text(error))}
            raise StateMachineFaulty(f"{self.name(number)} raised {error!r}") from error
        raise StateMachineFaulty(f"{self.name(number)} was applied, but {verdict.reason}")

    def compare(self, expected: Trace, found: Trace, what: str) -> None:
        for number, values in found.items():
            if differs := difference(expected[number], values):
                raise StateMachineFaulty(f"{what}, {self.after(number)} {differs}")


def only(values: Flat, *roots: str) -> Flat:
    """The values whose paths begin with one of ``roots``. The root ``state`` includes the digest."""
    return {path: value for path, value in values.items() if path.startswith(roots)}


def digest_of(machine: Any, adapter: ProposalApplier[Any, Any]) -> Flat:
    try:
        adapter.state_digest()
    except Exception as error:
        raise StateMachineFaulty(f"state_digest() does not return bytes: {error!r}") from error
    return {"state_digest()": repr(machine.state_digest())} if hasattr(machine, "state_digest") else {}
