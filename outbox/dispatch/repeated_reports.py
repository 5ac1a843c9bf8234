"""Decides what becomes of a follow-up whose resource has heard of its command before.

A follow-up with a stable id can meet three things at its resource that this log knows nothing of:

- The same ending, delivered by an earlier incarnation. The ledger answers with its stored result, or refuses the id if
  the command's result differs this time. Either answer means that the ending is delivered.
- A later ending, delivered by an earlier incarnation. The follow-up is then dropped. It would overwrite that ending for
  good, because the resource would take the later ending for a repeat when this log reaches it.
- The follow-up of an identical command that the cluster has forgotten. The ledger refuses the id, because the digest
  of a follow-up covers the time at which its command was submitted. The follow-up then gets another id.
"""

from __future__ import annotations

from collections.abc import Sequence

from ...base.token import FIRST_INCARNATION, FencingToken
from ..capabilities import Success, capabilities
from ..resource import AttemptOutcome, AttemptStatus, Found, Guarantee, Resource
from ..state.codec import OMITTED_RESULT
from ..state.command_state import CommandState
from ..state.follow_up_ids import follow_up_id_of, is_stable_id, stable_id, times_entered
from ..state.follow_ups import origin_of
from ..state.record import AT_REST, CommandRecord, HistoryRow
from ..state.revival import ID_REFUSED
from ..state.uncertainty import UNRECORDED, incarnation_start
from .calls.timeouts import ANSWER_TIMEOUT_S, bounded
from .context import EffectsContext
from .policy import NEEDS_ANOTHER_ID, OVERTAKEN, began_ns

_DELIVERED = AttemptOutcome(AttemptStatus.SUCCEEDED, OMITTED_RESULT, "", True)
_KEY_EXPIRED = "it may have been applied before the restore, and its idempotency key may have expired"
_ENDINGS_IN_ORDER = ("in-doubt", "dead", "failed", "cancelled", "succeeded")
"""A state counts as a later ending than those before it."""


class RepeatedReports:
    """Serves one resource during one term. Only :meth:`overtaken` runs on the resources' loop."""

    def __init__(self, context: EffectsContext, resource: Resource, token: FencingToken) -> None:
        self._context, self._machine, self._resource = context, context.machine, resource
        self._start = incarnation_start(context.machine, *token, context.node_loop.cluster_time_ns())
        self.is_restored = token.incarnation > FIRST_INCARNATION

    def judged(self, command: CommandRecord, outcome: AttemptOutcome) -> AttemptOutcome:
        """The outcome to record, given the one that the resource has returned."""
        is_refused = outcome.status == AttemptStatus.FAILED and outcome.error.startswith(ID_REFUSED)
        if not (is_refused and is_stable_id(command.operation_id)):
            return outcome
        return _DELIVERED if self._may_be_repeat(command) else NEEDS_ANOTHER_ID

    def _may_be_repeat(self, follow_up: CommandRecord) -> bool:
        """Whether an earlier incarnation may have had the command that this follow-up goes back to.

        A lost command is submitted again after the restore, and is recognised for as long as the retention lasts.
        """
        if not self.is_restored:
            return False
        window_ns = self._machine.retention.age_limit_ns
        return not window_ns or self._first_command(follow_up).submitted_ns <= self._start.time_ns + window_ns

    def _first_command(self, command: CommandRecord) -> CommandRecord:
        """The earliest remembered command of the chain of follow-ups that leads to this one."""
        while (origin := self._machine.commands.get(origin_of(command) or "")) and origin.index < command.index:
            command = origin
        return command

    def later_endings(self, commands: Sequence[CommandRecord]) -> dict[str, list[str]]:
        """For each follow-up that may have been overtaken, the ids that its command's later endings would have."""
        if not self.is_restored or self._resource.guarantee is Guarantee.NAKED:
            return {}
        stable = (each for each in commands if is_stable_id(each.operation_id))
        return {each.operation_id: later for each in stable if (later := self._later_ids(each))}

    def _later_ids(self, follow_up: CommandRecord) -> list[str]:
        if not self._may_be_repeat(follow_up) or not (reported := self._reported_by(follow_up)):
            return []
        origin, row = reported
        on_end = self._machine.on_end.get((origin.resource, origin.effect))
        is_doubt_of_restore = row.state == CommandState.IN_DOUBT and self._has_unknown_past(origin)
        if not on_end or not (capabilities(self._resource)._has_ledger or is_doubt_of_restore):
            return []
        later = _ENDINGS_IN_ORDER[_ENDINGS_IN_ORDER.index(row.state) + 1 :]
        return [stable_id(origin, each, times_entered(origin, each, row)) for each in later if each in on_end.states]

    def _reported_by(self, follow_up: CommandRecord) -> tuple[CommandRecord, HistoryRow] | None:
        """The command and the ending that the follow-up reports, if they are remembered."""
        if not (origin := self._machine.commands.get(origin_of(follow_up) or "")):
            return None
        rows = (each for each in origin.rows if each.state in AT_REST)
        own = (each for each in rows if follow_up_id_of(self._machine, origin, each) == follow_up.operation_id)
        return next(((origin, each) for each in own), None)

    def _has_unknown_past(self, command: CommandRecord) -> bool:
        """Whether the earlier incarnation may have ended the command, and no source can tell how."""
        return not self._context.gate.keeps_endings and any(row.note == UNRECORDED for row in command.rows)

    def why_not_sent(self, follow_up: CommandRecord, horizon_ns: int) -> str:
        """Why a follow-up at a ``keyed`` resource goes in doubt instead of being sent; empty if it does not.

        The earlier incarnation may have sent it as soon as its command was due, under a key that has expired since.
        """
        if not is_stable_id(follow_up.operation_id) or any(row.state in AT_REST for row in follow_up.rows):
            return ""  # If it has been in doubt, a query or an operator has found that it was not applied.
        if not (reported := self._reported_by(follow_up)) or reported[1].state == CommandState.IN_DOUBT:
            return ""
        first = self._first_command(follow_up)
        age_ns = self._context.node_loop.cluster_time_ns() - began_ns(first)
        return _KEY_EXPIRED if 0 < horizon_ns < age_ns and self._has_unknown_past(first) else ""

    async def overtaken(self, later: dict[str, list[str]]) -> dict[str, AttemptOutcome]:
        """The outcomes of the follow-ups in :meth:`later_endings` that must not be delivered.

        A resource without a ledger cannot be asked, so a doubt that the restore has caused is never reported there.
        """
        resource = capabilities(self._resource)
        if not resource._has_ledger:
            return dict.fromkeys(later, OVERTAKEN)
        names = [each for own, ids in later.items() for each in (own, *ids)]
        async with bounded(ANSWER_TIMEOUT_S, f"the ledger of resource {self._resource.name!r}"):
            answers = await resource._look_up_successes([Success(each, "", 0, 0) for each in names])
        applied = {name for name, found in zip(names, answers, strict=True) if found is Found.APPLIED}
        return {own: OVERTAKEN for own, ids in later.items() if own not in applied and not applied.isdisjoint(ids)}
