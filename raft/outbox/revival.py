"""Brings a failed command back among the unfinished ones, for a redrive. From feature level 3.

A failed command may already be in the archive, whose blocks never change. It then becomes resident again, with its
index and history, and the archived copy is hidden until the retention removes it.
"""

from __future__ import annotations

from .operation import Operation, OperationState
from .state import OutboxState
from .state_digest import hidden_term, operation_terms, sum_of

REVIVAL_LEVEL = 3

STORED_ANSWER = " (the resource's stored answer)"
"""Ends the error of a failure that the resource has replayed. Applying depends on it, so it cannot be reworded."""
_FROM_THE_LEDGER = ("OPERATION_ID_REUSED", "LANE_SUPERSEDED")


def why_final(operation: Operation) -> str:
    """Why a failed command can never be sent again; empty if it can."""
    if operation.rows[-2].state == OperationState.DEAD:
        return "it was discarded, which is permanent"
    if operation.unsure or operation.lost:
        return "an earlier attempt went unanswered, so it is not sent again"
    if operation.error.endswith(STORED_ANSWER) or operation.error.startswith(_FROM_THE_LEDGER):
        return "the resource answered from its record of an earlier request, so it is not sent again"
    return ""


def may_be_revived(operation: Operation) -> bool:
    return operation.state is OperationState.FAILED and not why_final(operation)


def revive(state: OutboxState, operation: Operation) -> None:
    """Take a failed operation out of the finished ones. Its state and counts are left to the caller."""
    if operation.operation_id in state.by_id:
        state.ended.remove(operation)
        return
    copy = state.archive.hide(operation)
    state.terms = sum_of(state.terms + hidden_term(*copy) + operation_terms(operation))
    state.by_id[operation.operation_id] = operation
    state.by_index.insert(operation)
