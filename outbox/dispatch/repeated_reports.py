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
from .policy import NEEDS_ANOTHER_ID, OVERTAKEN

_DELIVERED = AttemptOutcome(AttemptStatus.SUCCEEDED, OMITTED_RESULT, "", True)
_ENDINGS_IN_ORDER = ("in-doubt", "dead", "failed", "cancelled", "succeeded")
"""A state counts as a later ending than those before it."""


class RepeatedReports:
    """Serves one resource during one term. Only :meth:`overtaken` runs on the resources' loop."""

    def __init__(self, context: EffectsContext, resource: Resource, token: FencingToken) -> None:
        self._context, self._machine, self._resource = context, context.machine, resource
        self._start = incarnation_start(context.machine, *token, context.node_loop.cluster_time_ns())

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
        if self._start.incarnation == FIRST_INCARNATION:
            return False
        first, window_ns = follow_up, self._machine.retention.age_limit_ns
        while (origin := self._machine.commands.get(origin_of(first) or "")) and origin.index < first.index:
            first = origin
        return not window_ns or first.submitted_ns <= self._start.time_ns + window_ns

    def later_endings(self, commands: Sequence[CommandRecord]) -> dict[str, list[str]]:
        """For each follow-up that may have been overtaken, the ids that its command's later endings would have."""
        if self._start.incarnation == FIRST_INCARNATION or self._resource.guarantee is Guarantee.NAKED:
            return {}
        stable = (each for each in commands if is_stable_id(each.operation_id))
        return {each.operation_id: later for each in stable if (later := self._later_ids(each))}

    def _later_ids(self, follow_up: CommandRecord) -> list[str]:
        machine = self._machine
        if not (origin := machine.commands.get(origin_of(follow_up) or "")) or not self._may_be_repeat(follow_up):
            return []
        on_end = machine.on_end.get((origin.resource, origin.effect))
        rows = (each for each in origin.rows if each.state in AT_REST)
        row = next((each for each in rows if follow_up_id_of(machine, origin, each) == follow_up.operation_id), None)
        if not on_end or not row or not (capabilities(self._resource)._has_ledger or self._is_blind(origin, row)):
            return []
        later = _ENDINGS_IN_ORDER[_ENDINGS_IN_ORDER.index(row.state) + 1 :]
        return [stable_id(origin, each, times_entered(origin, each, row)) for each in later if each in on_end.states]

    def _is_blind(self, origin: CommandRecord, ending: HistoryRow) -> bool:
        """Whether the restore has put the command in doubt, and no source can tell how it had really ended."""
        if ending.state != CommandState.IN_DOUBT or self._context.gate.keeps_endings:
            return False
        return any(row.note == UNRECORDED and row.index <= ending.index for row in origin.rows)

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
