"""Serves ``command.check``, which checks commands as a submission would, but appends nothing to the log."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ...base.errors import CommandInvalid, OperationIdReused, TooLarge
from ...base.levels import REPLACEMENT_LEVEL
from ...base.metadata import without_trace
from ...outbox.service.answers import not_replaced_error
from ...outbox.service.submissions import ClientService
from ...outbox.state.codec import Command, Replace, decode_submission, encode, with_metadata
from ...outbox.state.command_state import CommandState
from ...outbox.state.machine import OutboxMachine
from ...outbox.state.record import CommandRecord
from ...outbox.state.related_ids import replacement_id
from ...outbox.state.replacement import (
    REPLACEMENTS_MAX,
    generations_of,
    replacement_ids,
    was_stopped,
    why_irreplaceable,
)
from ...outbox.state.uncertainty import incarnation_start
from ...raft.node.loop import RaftLoop
from ..checks import CHECKED_MAX, CheckCommands, Forecast, Forecasts, Replaceable
from ..method import serves

_Kinds = tuple[Replaceable, ...]
_WITHOUT_EFFECT = (CommandState.FAILED, CommandState.DEAD, CommandState.CANCELLED)


@dataclass
class CheckCalls:
    loop: RaftLoop
    machine: OutboxMachine
    service: Callable[[], ClientService]
    incarnation: int
    require_level: Callable[[str, int], None]

    @serves(CheckCommands)
    def check(self, request: CheckCommands) -> Forecasts:
        if len(request.candidates) > CHECKED_MAX:
            raise CommandInvalid(f"{len(request.candidates)} commands; the limit is {CHECKED_MAX}")
        if request.replace:
            self.require_level("replacing a command", REPLACEMENT_LEVEL)
        forecasts = []
        for each in request.candidates:
            command = Command(each.id, request.resource, request.effect, each.lane, each.payload)
            try:
                command = decode_submission(encode(with_metadata(command, each.metadata)))
                forecasts.append(self._forecast(command, request.replace))
            except (CommandInvalid, OperationIdReused, TooLarge) as error:
                forecasts.append(Forecast(each.id, error.code, error=error.message))
        return Forecasts(forecasts, request.may_submit)

    def _forecast(self, command: Command, kinds: _Kinds) -> Forecast:
        if kinds and (generations := generations_of(self.machine, command.operation_id)):
            return self._replacing(command, generations, kinds)
        if error := self.service().refusal(command):
            return Forecast(command.operation_id, error.code, error=error.message)
        if known := self.machine.commands.get(command.operation_id):
            return _replay(known)
        self._check_size(encode(with_metadata(command, without_trace(command.metadata))))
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
        term, now_ns = self.loop.raft.current_term, self.loop.cluster_time_ns()
        start = incarnation_start(self.machine, self.incarnation, term, now_ns)
        if why := why_irreplaceable(self.machine, newest, command, start):
            return why
        if was_stopped(newest) and "cancelled" not in kinds:
            return "an operator has cancelled or discarded it; --replace cancelled overrides that"
        if not was_stopped(newest) and "failed" not in kinds:
            return "it has failed, which needs --replace failed"
        if (new_id := replacement_id(newest.operation_id)) in self.machine.commands:
            return f"the id {new_id!r} is taken"
        is_last = new_id not in replacement_ids(command.operation_id)
        return f"it is already replacement number {REPLACEMENTS_MAX}" if is_last else ""

    def _check_size(self, entry: bytes) -> None:
        if len(entry) > (limit := self.loop.raft.options.entry_bytes_max):
            raise TooLarge(f"an entry holds at most {limit} bytes")


def _replay(known: CommandRecord, why_kept: str = "") -> Forecast:
    return Forecast(known.operation_id, state=known.state, error=known.error, why_kept=why_kept)
