"""Decides what becomes of a follow-up or a command whose resource may have had its successor before a restore.

A restored log does not know which follow-ups were delivered after the backup. For a follow-up with a stable id, the
resource may already have received:

- The same ending. The resource recognises the id, unless it is ``keyed`` and has forgotten it. If the command's result
  differs this time, a ledger may refuse the id, which also means that the ending is delivered.
- A later ending. The follow-up is then dropped, because it would overwrite the later ending for good: when this log
  sends the later ending again, the resource would ignore it as a repeat.

A client's command may have been replaced in the lost time, and its replacement executed under another id. If a ledger
has that id, the command fails as a replaced one, and is not executed.
"""

from collections.abc import Sequence

from ...base.token import FIRST_INCARNATION, FencingToken
from ..capabilities import Success, capabilities
from ..resource import AttemptOutcome, AttemptStatus, FinalRejection, Guarantee, QueryStatus, Resource
from ..state.causes import Cause
from ..state.codec import OMITTED_RESULT, OutcomeRow
from ..state.command_state import CommandState
from ..state.follow_up_ids import is_stable_id, stable_id, times_entered
from ..state.follow_ups import follow_ups_of, origin_of
from ..state.on_end import is_follow_up_id
from ..state.phrases import ID_KNOWN, UNRECORDED, replaced_note
from ..state.record import AT_REST, CommandRecord, HistoryRow
from ..state.replacement import may_have_been_replaced, replacement_ids
from ..state.reuse import reuse_of
from ..state.transitions import AttemptVerdict
from ..state.uncertainty import incarnation_start
from .calls.batch import Batch
from .calls.timeouts import ANSWER_TIMEOUT_S, bounded
from .context import EffectsContext
from .policy import began_ns

_DELIVERED = AttemptOutcome(AttemptStatus.SUCCEEDED, OMITTED_RESULT, "", True)
OVERTAKEN = AttemptOutcome(AttemptStatus.NOT_ATTEMPTED, b"", "", False)._because(Cause.DROPPED)
_MARKS = {Cause.UNRECORDED: UNRECORDED, Cause.ID_KNOWN: ID_KNOWN}
_MAY_HAVE_RUN = "it may have been applied before the restore"
_KEY_EXPIRED = f"{_MAY_HAVE_RUN}, and its idempotency key may have expired"
_ENDINGS_IN_ORDER = ("in-doubt", "dead", "failed", "cancelled", "succeeded")
"""The endings of a command, from the earliest to the latest."""


def judged(command: CommandRecord, outcome: AttemptOutcome) -> AttemptOutcome:
    """The outcome to record. If a ledger refuses a stable id as already used, the follow-up counts as delivered."""
    return _DELIVERED if Cause.ID_REUSED in outcome._causes and is_stable_id(command.operation_id) else outcome


class RepeatedReports:
    """Serves one resource during one term. Only :meth:`overtaken` runs on the resources' loop."""

    def __init__(self, context: EffectsContext, resource: Resource, token: FencingToken) -> None:
        self._context, self._machine, self._resource = context, context.machine, resource
        self.is_restored = token.incarnation > FIRST_INCARNATION
        self.start = incarnation_start(self._machine, *token, context.node_loop.cluster_time_ns())

    def _first_with_unknown_past(self, command: CommandRecord) -> CommandRecord | None:
        """The earliest command that may have ended in the lost time, in the chain that leads to this follow-up."""
        first = None
        while (origin := self._machine.commands.get(origin_of(command) or "")) and origin.index < command.index:
            command, first = origin, origin if _has_unknown_past(origin) else first
        return first

    def resubmitted(self, batch: Batch) -> list[OutcomeRow]:
        """The rows that mark the commands whose resource has had them before, although this log has sent them once.

        Such a command has ended in the lost time too, so its follow-ups may have run. Or its id was reused, and its
        client must learn that the success is not a new one.
        """
        if not (self.is_restored or self._machine.retention.reuse_after_ns):
            return []
        return [
            OutcomeRow(command.index, attempt.number, AttemptVerdict.NO_RESPONSE, b"", _MARKS[cause], 0, (cause,))
            for command, attempt, outcome in zip(batch.commands, batch.attempts, batch.outcomes, strict=True)
            if outcome.replayed
            and outcome.status == AttemptStatus.SUCCEEDED
            and not (command.index in batch.doubts or command.cancel_ns)
            and (cause := self._cause_of_repeat(command))
        ]

    def _cause_of_repeat(self, command: CommandRecord) -> Cause | None:
        has_follow_ups = (command.resource, command.effect) in self._machine.on_end
        if has_follow_ups and self.start.may_have_lost(command.operation_id, command.submitted_ns):
            return Cause.UNRECORDED
        return Cause.ID_KNOWN if reuse_of(self._machine, command, self.start) else None

    def successors(self, commands: Sequence[CommandRecord]) -> dict[str, list[str]]:
        """For each command that may have been overtaken, the ids of the later endings or of the replacements."""
        if not self.is_restored or self._resource.guarantee is Guarantee.NAKED:
            return {}
        stable = (each for each in commands if is_stable_id(each.operation_id))
        found = {each.operation_id: self._later_ids(each) for each in stable}
        found |= {each: replacement_ids(each) for each in self._replaceable(commands)}
        return {own: ids for own, ids in found.items() if ids}

    def _replaceable(self, commands: Sequence[CommandRecord]) -> list[str]:
        """The ids of the commands that the earlier incarnation may have replaced, if a ledger can tell."""
        machine, now_ns = self._machine, self._context.node_loop.cluster_time_ns()
        if not capabilities(self._resource)._has_ledger:
            return []
        ids = (each.operation_id for each in commands if not each.receipt and not is_follow_up_id(each.operation_id))
        return [each for each in ids if may_have_been_replaced(machine, each, self.start, now_ns)]

    def _later_ids(self, follow_up: CommandRecord) -> list[str]:
        if not (reported := self._reported_by(follow_up)):
            return []
        origin, row = reported
        on_end = self._machine.on_end.get((origin.resource, origin.effect))
        is_doubt_of_restore = row.state == CommandState.IN_DOUBT and _has_unknown_past(origin)
        if not on_end or not (capabilities(self._resource)._has_ledger or is_doubt_of_restore):
            return []
        later = _ENDINGS_IN_ORDER[_ENDINGS_IN_ORDER.index(row.state) + 1 :]
        counts = {each: times_entered(origin, each, row) for each in later if each in on_end.states}
        return [stable_id(self._machine, origin, each, count) for each, count in counts.items()]

    def _reported_by(self, follow_up: CommandRecord) -> tuple[CommandRecord, HistoryRow] | None:
        """The command and the ending that the follow-up reports, if they are remembered."""
        if not (origin := self._machine.commands.get(origin_of(follow_up) or "")):
            return None
        return next(((origin, row) for row, each in follow_ups_of(self._machine, origin) if each is follow_up), None)

    def why_not_sent(self, follow_up: CommandRecord, horizon_ns: int) -> str:
        """Why a follow-up at a ``keyed`` or ``naked`` resource goes in doubt instead of being sent; empty if not.

        The earlier incarnation may have sent it as soon as its command was due. A ``naked`` resource would execute it
        again, and so would a ``keyed`` one that has forgotten its key since.
        """
        if not is_stable_id(follow_up.operation_id) or any(row.state in AT_REST for row in follow_up.rows):
            return ""  # It was already in doubt or ended, and a query or an operator has decided that it may run.
        if not (reported := self._reported_by(follow_up)) or reported[1].state == CommandState.IN_DOUBT:
            return ""
        if (first := self._first_with_unknown_past(follow_up)) is None:
            return ""
        if self._resource.guarantee is Guarantee.NAKED:
            return _MAY_HAVE_RUN
        return _KEY_EXPIRED if 0 < horizon_ns < self._context.node_loop.cluster_time_ns() - began_ns(first) else ""

    async def overtaken(self, later: dict[str, list[str]]) -> dict[str, AttemptOutcome]:
        """The outcomes of the commands in :meth:`successors` that must not be executed.

        A resource without a ledger cannot be asked what it has received. For such a resource, ``later`` has only the
        follow-ups which report that the restore has put a command in doubt, and all of them are dropped.
        """
        resource = capabilities(self._resource)
        if not resource._has_ledger:
            return dict.fromkeys(later, OVERTAKEN)
        names = [each for own, ids in later.items() for each in (own, *ids)]
        async with bounded(ANSWER_TIMEOUT_S, f"the ledger of resource {self._resource.name!r}"):
            answers = await resource._look_up_successes([Success(each, "", 0, 0) for each in names])
        applied = {name for name, found in zip(names, answers, strict=True) if found is QueryStatus.APPLIED}
        overtaken = ((own, ids) for own, ids in later.items() if own not in applied and not applied.isdisjoint(ids))
        return {own: OVERTAKEN if is_stable_id(own) else _replaced(ids, applied) for own, ids in overtaken}


def _replaced(replacements: list[str], applied: set[str]) -> AttemptOutcome:
    executed = next(each for each in replacements if each in applied)
    error = f"its replacement {executed!r} took effect before the restore{replaced_note(replacements[0])}"
    return FinalRejection(AttemptStatus.FAILED, b"", error, False)._because(Cause.REPLACED)


def _has_unknown_past(command: CommandRecord) -> bool:
    """Whether an earlier incarnation may have ended the command without this log knowing of it.

    This can happen even with ``keep_rows``, because the last endings may not have been copied to the source.
    """
    return command.has_had(Cause.UNRECORDED)
