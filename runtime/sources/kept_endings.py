"""Decides which of the endings that the sources have kept belongs to a command of a restored log.

A command that ends again gets a follow-up with a new id. So each ending names its follow-up, and the new follow-up gets
the ending of that one. Nothing here depends on who has restored what so far, so the next leader finds the same answers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

import msgspec
from msgspec.structs import replace

from ...outbox.state.command_state import CommandState
from ...outbox.state.machine import OutboxMachine
from ...outbox.state.on_end import MACHINE, is_follow_up_id, is_timer
from ...outbox.state.record import FINAL, TERMINAL, CommandRecord
from .ending_entries import REDRIVEN
from .ending_rows import DIGEST_BYTES, Ending

SUPERSEDED = "not executed: its command had another ending before the restore"


class Report(msgspec.Struct):
    """What a follow-up says about its command."""

    command_id: str
    state: CommandState


def report_in(command: CommandRecord) -> Report | None:
    try:
        return msgspec.json.decode(command.payload, type=Report) if is_follow_up_id(command.operation_id) else None
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return None  # Earlier versions let clients submit ids of the same form.


class KeptEndings:
    """``written_ns`` tells when the latest kept row with an id was written, and returns 0 if there is none."""

    def __init__(self, machine: OutboxMachine, written_ns: Callable[[str], int]) -> None:
        self._machine = machine
        self._written_ns = written_ns
        self._latest: dict[str, Ending] = {}
        self._displaced: dict[tuple[str, bytes], Ending] = {}
        """By id and digest: the endings of commands whose id was used again after the retention."""
        self._renamed: dict[str, str] = {}
        """The ids that follow-ups had before an earlier restore, which may not have stored all endings again."""
        self.eventful: dict[str, None] = {}
        """The ids with an ending that is no plain success."""
        self.wanted: set[str] = set()
        """The ids whose successes are still to come and are needed, although the log may lack their commands."""

    def add(self, endings: Iterable[Ending]) -> None:
        """Drops the plain successes that concern nothing in the log, such as those of clients' later commands."""
        machine, wanted = self._machine, self.wanted
        for ending in endings:
            known = self._latest.get(name := ending.id)
            if not ending.is_plain:
                self.eventful[name] = None
            elif not (known or name in wanted or name in machine.by_id or machine.archive.may_hold(name)):
                continue
            wanted.discard(name)
            if ending.follow_up and ending.follow_up not in self._latest:
                wanted.add(ending.follow_up)
            self._latest[name] = self._later(known, ending) if known else ending

    def _later(self, known: Ending, ending: Ending) -> Ending:
        older, newer = (known, ending) if known.order <= ending.order else (ending, known)
        if not older.is_of(newer.digest):
            key = older.id, older.digest[:DIGEST_BYTES]
            if self._displaced.get(key, older).order <= older.order:
                self._displaced[key] = older
        elif older.follow_up and newer.follow_up and older.follow_up != newer.follow_up:
            is_same = (older.state, older.reported) == (newer.state, newer.reported)
            if is_same and older.incarnation < newer.incarnation:
                self._renamed[newer.follow_up] = older.follow_up
        return newer

    def find(self, name: str, digest: bytes) -> Ending | None:
        """The latest ending with this id and digest. The digest of a follow-up changes if a result is corrected."""
        ending = self._latest.get(name)
        if ending is None or ending.is_of(digest) or is_follow_up_id(name):
            return ending
        return self._displaced.get((name, digest[:DIGEST_BYTES]))

    def is_done(self, name: str, digest: bytes) -> bool:
        """Whether the command and all its follow-ups had succeeded."""
        ending = self.find(name, digest)
        while ending and ending.state is CommandState.SUCCEEDED:
            if not ending.follow_up:
                return True
            ending = self._latest.get(ending.follow_up)
        return False

    def own(self, command: CommandRecord) -> Ending | None:
        """The ending under the command's own id, unless the command was submitted or redriven after it."""
        name = command.operation_id
        if name not in self._latest or not (ending := self.find(name, command.digest)):
            return None
        is_delivered = command.resource == MACHINE and ending.state is CommandState.SUCCEEDED
        if is_delivered or is_timer(command.resource, command.effect):
            return None  # The machine has gone back with the log.
        written_ns, window_ns = self._written_ns(name), self._machine.retention.age_limit_ns
        if ending.state in FINAL and window_ns and written_ns > ending.time_ns + window_ns:
            return None  # That row was no repeat, because the command had been forgotten.
        if written_ns and command.lane_position == command.index:
            return ending  # A command from a kept row is older than its submission to this log.
        start = next((row for row in command.history if row.index >= command.lane_position), None)
        return ending if not start or start.time_ns <= ending.time_ns or start.note.endswith(REDRIVEN) else None

    def of_predecessor(self, command: CommandRecord) -> Ending | None:
        """For a follow-up that a restore has created, the latest state of the one that it replaces.

        Its ``id`` lists the ids that the follow-up has had. An older follow-up is compared with a restored copy's.

        A restore also leads commands through states that they never had, such as in doubt on the way to a success. The
        follow-ups of those states get a cancellation.
        """
        if command.resource == MACHINE or not (report := report_in(command)):
            return None
        origin = self._machine.commands.get(report.command_id)
        ending = (self.of_predecessor(origin) or self.own(origin)) if origin else self._latest.get(report.command_id)
        if ending is None or (name := ending.follow_up) is None:
            return None
        is_new = bool(name) and name not in self._machine.commands
        if command.operation_id in self._latest or self.incarnation_of(command) <= ending.incarnation:
            return self._of_copy(command, report, origin, ending, name) if origin and is_new else None
        if is_new and report.state is ending.reported:
            names = [name]
            # Restores that alternate between two logs rename a follow-up back and forth.
            while names[-1] not in self._latest and self._renamed.get(names[-1], name) not in names:
                names.append(self._renamed[names[-1]])
            return replace(self._latest.get(names[-1]) or _unfinished(ending), id=" ".join(names))
        return _superseded(ending, origin)

    def _of_copy(
        self, command: CommandRecord, report: Report, origin: CommandRecord, ending: Ending, name: str
    ) -> Ending | None:
        """For a follow-up that this log had before a restored copy gave its command the follow-up ``name``.

        The other log may have had both, so that ``name`` reports a later ending. It would then have finished this one
        first. So only a success of ``name`` counts, and only for a follow-up that has not failed.
        """
        own, theirs = self._latest.get(command.operation_id), self._latest.get(name)
        is_later = ending.incarnation > (own.incarnation if own else self.incarnation_of(command))
        is_own_past = any(number == ending.incarnation for _, number in self._machine.incarnations)
        is_id_reused = origin.index > command.index
        if not is_later or is_own_past or is_id_reused or command.state in (CommandState.DEAD, CommandState.FAILED):
            return None
        delivered = theirs if theirs and theirs.state is CommandState.SUCCEEDED else None
        if report.state is ending.reported:
            return delivered or (None if own else replace(_unfinished(ending), id=name))
        return _superseded(ending, origin) if delivered and not own else None

    def incarnation_of(self, follow_up: CommandRecord) -> int:
        """The incarnation that has created it. A leader gives an index to the inherited ones before anything else."""
        return next((number for since, number in reversed(self._machine.incarnations) if since < follow_up.index), 0)


def _unfinished(ending: Ending) -> Ending:
    """The state of a follow-up of ``ending`` whose own ending no source has kept."""
    return Ending("", b"", ending.incarnation, ending.time_ns, 1, CommandState.COMMITTED)


def _superseded(ending: Ending, origin: CommandRecord | None) -> Ending | None:
    """The cancellation of a follow-up that reports another state than ``ending``, if that one is the last."""
    if ending.state in TERMINAL and (origin is None or origin.state is ending.state):
        return replace(_unfinished(ending), state=CommandState.CANCELLED, error=SUPERSEDED, follow_up="")
    return None
