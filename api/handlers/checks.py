"""Serves ``command.check``, which checks commands as a submission would, but appends nothing to the log."""

import shlex
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from ...base.errors import CommandInvalid, OperationIdReused, TooLarge
from ...base.metadata import without_trace
from ...base.values import suggested
from ...outbox.capabilities import capabilities
from ...outbox.resource import Resource
from ...outbox.service.answers import not_replaced_error
from ...outbox.service.submissions import ClientService
from ...outbox.state.codec import Command, Replace, check_sizes, decode_submission, encode, with_metadata
from ...outbox.state.command_state import CommandState
from ...outbox.state.confirmations import awaits_confirmation
from ...outbox.state.machine import OutboxMachine
from ...outbox.state.record import CommandRecord
from ...outbox.state.related_ids import replacement_id
from ...outbox.state.replacement import (
    MAY_BE_REDRIVEN,
    REPLACEMENTS_MAX,
    generations_of,
    may_have_been_replaced,
    replacement_ids,
    was_stopped,
    why_irreplaceable,
)
from ...outbox.state.uncertainty import IncarnationStart, incarnation_start, predates_guarantee
from ...raft.node.loop import RaftLoop
from ..checks import CHECKED_MIN, CheckCommands, Forecast, Forecasts, Replaceable
from ..method import serves
from ..resources import CANDIDATES_MAX

_Kinds = tuple[Replaceable, ...]
_WITHOUT_EFFECT = (CommandState.FAILED, CommandState.DEAD, CommandState.CANCELLED)


@dataclass
class CheckCalls:
    loop: RaftLoop
    machine: OutboxMachine
    service: Callable[[], ClientService]
    incarnation: int
    resources: Callable[[], Mapping[str, Resource]]

    @serves(CheckCommands)
    def check(self, request: CheckCommands) -> Forecasts:
        if len(request.candidates) > CANDIDATES_MAX:
            raise CommandInvalid(f"{len(request.candidates)} commands; the limit is {CANDIDATES_MAX}")
        forecasts: list[Forecast] = []
        reads_disk = self.machine.forgotten_ids.count > 0
        for each in request.candidates:
            command = Command(each.id, request.resource, request.effect, each.lane, each.payload)
            try:
                check_sizes(command)
                if each.metadata:
                    command = decode_submission(encode(with_metadata(command, each.metadata)))
                forecasts.append(self._forecast(command, request.replace))
            except (CommandInvalid, OperationIdReused, TooLarge) as error:
                forecasts.append(Forecast(each.id, error.code, error=error.message))
            reads_disk = reads_disk or self.machine.archive.may_hold(each.id)
            if reads_disk and len(forecasts) >= CHECKED_MIN:
                break
        return Forecasts(forecasts, request.may_submit, min(max(2 * len(forecasts), CHECKED_MIN), CANDIDATES_MAX))

    def _forecast(self, command: Command, kinds: _Kinds) -> Forecast:
        if kinds and (generations := generations_of(self.machine, command.operation_id)):
            return self._replacing(command, generations, kinds)
        if error := self.service().refusal(command):
            return Forecast(command.operation_id, error.code, error=error.message)
        if known := self.machine.commands.get(command.operation_id):
            return _replay(known)
        name = command.operation_id
        if kinds and self._may_have_been_replaced(name) and not self._has_ledger(command.resource):
            raise OperationIdReused(
                f"command {name!r} is not known, but may have been replaced in the time that a restore has lost; "
                f"check the target, and if no replacement such as {replacement_id(name)!r} has taken effect, "
                "submit the row without --replace"
            )
        self._check_size(
            encode(with_metadata(command, without_trace(command.metadata)) if command.metadata else command)
        )
        return Forecast(command.operation_id)

    def _replacing(self, command: Command, generations: list[CommandRecord], kinds: _Kinds) -> Forecast:
        newest = generations[-1]
        why = self._obstacle(command, newest, kinds)
        same = next((each for each in reversed(generations) if each.is_command(command)), None)
        if same is not None:
            # The cluster already has this exact command. If it was itself a replacement and has failed, it is not
            # replaced again, or every repeat of a bulk run would use up another id. If a later command has replaced it,
            # it is not run again either, so that an outdated file cannot undo a correction.
            has_failed_again = same.operation_id != command.operation_id and not was_stopped(same)
            if why or has_failed_again or same is not newest:
                return _replay(same, why if same is newest and same.state in _WITHOUT_EFFECT else "")
        if why:
            raise not_replaced_error(newest.operation_id, why)
        new_id = replacement_id(newest.operation_id)
        if error := self.service().refusal(new := command._replace(operation_id=new_id)):
            return Forecast(command.operation_id, error.code, error=error.message)
        submission = encode(new)
        self._check_size(encode(Replace(submission, newest.operation_id, True, self.incarnation)))
        return Forecast(new_id, replaces=newest.operation_id)

    def _obstacle(self, command: Command, newest: CommandRecord, kinds: _Kinds) -> str:
        start = self._start()
        needs_word = awaits_confirmation(self.machine, newest, start)
        if why := why_irreplaceable(self.machine, newest, command, start):
            return f"{why}; {self._how_to_confirm(newest)}" if needs_word and why == MAY_BE_REDRIVEN else why
        if was_stopped(newest) and "cancelled" not in kinds:
            return "an operator has cancelled or discarded it; --replace cancelled overrides that"
        if not was_stopped(newest) and "failed" not in kinds:
            return "it has failed, which needs --replace failed"
        if (new_id := replacement_id(newest.operation_id)) in self.machine.commands:
            return f"the id {new_id!r} is taken"
        if new_id not in replacement_ids(command.operation_id):
            return f"it is already replacement number {REPLACEMENTS_MAX}"
        if needs_word and not self._was_refused_by_ledger(newest):
            return f"it may have taken effect in the time that a restore has lost; {self._how_to_confirm(newest)}"
        return ""

    def _start(self) -> IncarnationStart:
        term, now_ns = self.loop.raft.current_term, self.loop.cluster_time_ns()
        return incarnation_start(self.machine, self.incarnation, term, now_ns)

    def _may_have_been_replaced(self, operation_id: str) -> bool:
        return may_have_been_replaced(self.machine, operation_id, self._start(), self.loop.cluster_time_ns())

    def _has_ledger(self, name: str) -> bool:
        """Whether the leader finds a command's id, and those of its lost replacements, in a ledger."""
        resource = self.resources().get(name)
        return bool(resource and capabilities(resource)._has_ledger and not capabilities(resource).dedupes_by_position)

    def _was_refused_by_ledger(self, command: CommandRecord) -> bool:
        """Only a refused attempt has certainly reached the ledger. A cancelled or dead command may never have."""
        is_refused = command.state is CommandState.FAILED and command.rows[-2].state == CommandState.DISPATCHED
        return is_refused and self._has_ledger(command.resource) and not predates_guarantee(self.machine, command)

    def _how_to_confirm(self, command: CommandRecord) -> str:
        word = "--as failed --note TEXT"
        selection = shlex.join(("--resource", command.resource, "--effect", command.effect, "--state", command.state))
        return (
            "check the target, and if neither it nor a replacement has taken effect:  "
            f"{suggested('command resolve', command.operation_id, word)}  "
            f"(for many:  fencepost command resolve {selection} {word})"
        )

    def _check_size(self, entry: bytes) -> None:
        if len(entry) > (limit := self.loop.raft.options.entry_bytes_max):
            raise TooLarge(f"an entry holds at most {limit} bytes")


def _replay(known: CommandRecord, why_kept: str = "") -> Forecast:
    return Forecast(known.operation_id, state=known.state, error=known.error, why_kept=why_kept)
