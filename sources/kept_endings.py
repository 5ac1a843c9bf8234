"""Decides which of the endings that the sources have kept belongs to a command of a restored log.

Restoring an ending creates its follow-up again. Each kept ending therefore names its follow-up, so that the follow-up's
own ending can be restored too. The answers do not depend on how far the restore has got, so the next leader finds the
same ones.
"""

from collections.abc import Callable, Iterable

import msgspec
from msgspec.structs import replace

from ..outbox.state.causes import Cause
from ..outbox.state.codec import LostEnding
from ..outbox.state.command_state import CommandState
from ..outbox.state.follow_up_ids import incarnation_of, is_stable_id
from ..outbox.state.machine import OutboxMachine
from ..outbox.state.on_end import MACHINE, is_follow_up_id, is_timer
from ..outbox.state.record import FINAL, CommandRecord
from ..outbox.state.runs import run_index
from .ending_rows import DIGEST_BYTES, WITHHELD, KeptEnding, superseded_follow_up, unfinished_follow_up
from .renamed_follow_ups import RenamedFollowUps


class Report(msgspec.Struct):
    """What a follow-up says about its command."""

    command_id: str
    state: CommandState


def report_in(command: CommandRecord) -> Report | None:
    try:
        return msgspec.json.decode(command.payload, type=Report) if is_follow_up_id(command.operation_id) else None
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return None  # This is no follow-up: earlier versions let clients submit ids of the same form.


class KeptEndings:
    """``written_ns`` tells when the latest kept row with an id was written, and returns 0 if there is none."""

    def __init__(self, machine: OutboxMachine, written_ns: Callable[[str], int]) -> None:
        self._machine = machine
        self._written_ns = written_ns
        self._latest: dict[str, KeptEnding] = {}
        self._displaced: dict[tuple[str, bytes], KeptEnding] = {}
        """By id and digest: the endings of commands whose id was used again after the retention."""
        self._renamed = RenamedFollowUps(machine, self._latest)
        self.eventful: dict[str, None] = {}
        """The ids with an ending that is no plain success."""
        self.wanted: set[str] = set()
        """The ids whose plain successes ``add`` must keep when they come, even if the log lacks their commands."""

    def add(self, endings: Iterable[KeptEnding]) -> None:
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

    def _later(self, known: KeptEnding, ending: KeptEnding) -> KeptEnding:
        older, newer = (known, ending) if known.order <= ending.order else (ending, known)
        if not older.is_of(newer.digest):
            key = older.id, older.digest[:DIGEST_BYTES]
            if self._displaced.get(key, older).order <= older.order:
                self._displaced[key] = older
        else:
            self._renamed.note(older, newer)
            # Another source may have the content that this one lacks.
            if (newer.withheld or newer.result == WITHHELD) and not older.withheld and newer.state is older.state:
                return replace(newer, result=older.result, error=older.error, withheld=False)
        return newer

    def find(self, name: str, digest: bytes) -> KeptEnding | None:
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

    def lost(self, name: str) -> LostEnding | None:
        """The ending to record for a command that the log lacks, but that a machine or an ending may yet create."""
        ending, machine = self._latest[name], self._machine
        if ending.is_plain or not (ending.enqueued or is_stable_id(name)) or name in machine.commands:
            return None
        facts = ending.state, ending.error, ending.cancel, ending.discarded, ending.causes
        return LostEnding(name, ending.digest, ending.incarnation, *facts)

    def own(self, command: CommandRecord) -> KeptEnding | None:
        """The ending under the command's own id, unless the command was submitted or redriven after it."""
        name = command.operation_id
        if not (ending := self.find(name, command.digest)) or self._lacks_result(command, ending):
            return None
        is_delivered = command.resource == MACHINE and ending.state is CommandState.SUCCEEDED
        if is_delivered or is_timer(command.resource, command.effect):
            return None  # The machine has gone back with the log, so it needs this command again.
        written_ns, window_ns = self._written_ns(name), self._machine.retention.age_limit_ns
        if ending.state in FINAL and window_ns and written_ns > ending.time_ns + window_ns:
            return None  # The row was written after the old command was forgotten, so it is new work.
        if written_ns and run_index(command) == command.index:
            return ending  # A restore submits a kept row's command after its ending, so the ending still applies.
        start = next((row for row in command.history if row.index >= run_index(command)), None)
        return ending if not start or start.time_ns <= ending.time_ns or Cause.KEPT_SUCCESS in start.causes else None

    def _lacks_result(self, command: CommandRecord, ending: KeptEnding) -> bool:
        """Whether a follow-up needs the withheld result: it has to run again, as has one that needs its result."""
        key = command.resource, command.effect
        while ending.cannot_report and (target := self._machine.on_end.get(key)):
            report = self._latest.get(ending.follow_up or "")
            if target.resource == MACHINE or report is None or report.state is not CommandState.SUCCEEDED:
                return True
            ending, key = report, (target.resource, target.effect)
        return False

    def of_follow_up(self, command: CommandRecord) -> KeptEnding | None:
        """For a follow-up that a restore has created, the latest state that it had in the earlier incarnation.

        A restore can move a command through a state that it never really had, such as in doubt before its success is
        restored. The follow-up for such a state is cancelled.
        """
        if command.resource == MACHINE or not (report := report_in(command)):
            return None
        origin = self._machine.commands.get(report.command_id)
        ending = (self.of_follow_up(origin) or self.own(origin)) if origin else self._latest.get(report.command_id)
        if ending is None or (name := ending.follow_up) is None:
            return None
        is_reported = bool(name) and report.state is ending.reported
        if not is_stable_id(command.operation_id) or (is_reported and name != command.operation_id):
            return self._renamed.ending_for(command, report.state, origin, ending, name)
        if incarnation_of(self._machine, command) <= ending.incarnation:
            return None  # The follow-up comes from the backup, so ``own`` finds its ending.
        if is_reported:
            own = self._latest.get(name)
            return own if own and not self._lacks_result(command, own) else unfinished_follow_up(ending)
        return superseded_follow_up(ending, origin)
