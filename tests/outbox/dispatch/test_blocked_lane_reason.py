"""The reason that the status gives for a blocked lane follows the state of the lane's first command."""

from fencepost.outbox.dispatch.choosing.queue import DispatchQueue
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.record import CommandRecord


def test_reason_changes_from_retrying_to_in_doubt():
    queue = DispatchQueue(frozenset({"credit"}))
    head = CommandRecord(
        "a", "ledger", "credit", "k", b"", b"", 1, 1, 0, CommandState.RETRY_WAIT, error="503", next_try_ns=9
    )
    queue.offer(head)
    assert queue.blocked_lanes().lanes[0].reason == "retrying"
    head.state = CommandState.IN_DOUBT
    assert queue.blocked_lanes().lanes[0].reason == "in-doubt"
