"""Records the successes that come too late for their batch: after their timeout, or after their leader was deposed.

At a naked resource, this process may be the only one that knows of such a success. Only a leader can append an outcome,
so a deposed one keeps its successes until it leads again.
"""

from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

from ...base.logs import get_logger
from ...base.token import FencingToken
from ...base.values import suggested
from ..resource import Attempt
from ..state.bookkeeping import HISTORY_ROWS_MAX
from ..state.codec import Late, LateRow, OutboxEntry, Outcome, OutcomeRow
from ..state.command_state import CommandState
from ..state.contradictions import RESULT_BYTES_NOTED, attempted_command, contradiction_of
from ..state.loss_table import Lost
from ..state.losses import NAMED_AT_ONCE
from ..state.record import CommandRecord
from ..state.state import OutboxState
from ..state.transitions import AttemptVerdict
from .calls.batch import in_parts
from .proposing import NodeLoop, propose

_LOG = get_logger("fencepost.effects")

LATE_ROWS_MAX = 10_000
"""The most successes that one process keeps. More effects than this rarely run at once."""


class LateSuccess(NamedTuple):
    attempt: Attempt
    result: bytes


class LateSuccesses:
    """Successes that are not in the log yet. ``unanswered`` is ``EffectsContext.unanswered``."""

    def __init__(self, machine: OutboxState, node_loop: NodeLoop, unanswered: dict[int, float]) -> None:
        self._machine = machine
        self._node_loop = node_loop
        self._unanswered = unanswered
        self._kept: list[tuple[str, FencingToken, Sequence[LateSuccess]]] = []

    def __len__(self) -> int:
        return sum(len(successes) for *_, successes in self._kept)

    def keep(self, resource: str, token: FencingToken, successes: Sequence[LateSuccess]) -> None:
        if len(self) + len(successes) > LATE_ROWS_MAX:
            _LOG.warning("late_successes_not_kept", resource=resource, token=str(token), commands=len(successes))
            return
        self._kept.append((resource, token, successes))

    def propose(self) -> None:
        """Propose all the kept successes. This leader must have applied the entries of all earlier terms."""
        kept, self._kept = self._kept, []
        for each in kept:
            self._propose(*each)

    def _propose(self, resource: str, token: FencingToken, successes: Sequence[LateSuccess]) -> None:
        outcomes, reports = list[OutcomeRow](), list[LateRow]()
        for attempt, result in successes:
            name, position = attempt.operation_id, attempt.index
            if (command := attempted_command(self._machine, name, position)) is None:
                _LOG.warning("late_success_of_forgotten_command", resource=resource, operation=name)
                continue
            is_news = not self._has_succeeded_since(command, position)
            if is_news:
                outcomes.append(OutcomeRow(command.index, attempt.number, AttemptVerdict.SUCCEEDED, result, "", 0))
            is_contradiction = contradiction_of(command, position) is not None
            if is_contradiction:
                step = suggested("command show", name, "--history")
                _LOG.error("late_success_contradicts_ending", resource=resource, operation=name, next_step=step)
            # Report the success even if it contradicts nothing yet. An operator's resolution may be in the log and not
            # applied, so only the state machine can decide whether there is a contradiction.
            if is_news or is_contradiction:
                reports.append(LateRow(name, position, attempt.number, result[:RESULT_BYTES_NOTED]))
        entries: list[OutboxEntry] = [Outcome(resource, token, part) for part in in_parts(outcomes) if part]
        entries += [Late(reports[first : first + NAMED_AT_ONCE]) for first in range(0, len(reports), NAMED_AT_ONCE)]
        if entries:
            applied = partial(self._recorded, resource, token, outcomes)
            propose(self._node_loop, *entries, applied=applied, failed=partial(self.keep, resource, token, successes))

    def _has_succeeded_since(self, command: CommandRecord, position: int) -> bool:
        """Whether the history already has a success after this lane position.

        The command may then be running again, because the database has lost that effect. Recording the late success
        would wrongly end the redo.
        """
        is_redone = command.lane_position > position and command.operation_id in self._machine.losses.by_id[Lost.EFFECT]
        if is_redone and len(command.rows) >= HISTORY_ROWS_MAX:
            return True  # The success may have been trimmed from the history.
        return any(row.state == CommandState.SUCCEEDED and row.index > position for row in command.rows)

    def _recorded(self, resource: str, token: FencingToken, outcomes: list[OutcomeRow]) -> None:
        for row in outcomes:
            self._unanswered.pop(row.index, None)
        if outcomes:
            _LOG.info("late_successes_recorded", resource=resource, token=str(token), commands=len(outcomes))
