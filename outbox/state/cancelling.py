"""The selections of commands that are being cancelled. Needs feature level 8.

Cancelling a large selection takes many entries, because applying one entry must not stall a node. So a first entry only
records the selection. No leader starts one of its commands from then on, and any leader can finish the cancellation.
"""

from bisect import bisect_right

from ...raft.core.entry import Entry
from .codec import BeginCancel, EndCancel
from .record import CommandRecord
from .runs import run_index
from .state import OutboxState
from .state_digest import record_hash, sum_of


def apply_begin_cancel(state: OutboxState, entry: Entry, selection: BeginCancel) -> None:
    state.cancelling[entry.index] = selection
    state.hash_sum = sum_of(state.hash_sum + record_hash(selection))


def apply_end_cancel(state: OutboxState, entry: Entry, end: EndCancel) -> None:
    if selection := state.cancelling.pop(end.begun_at, None):
        state.hash_sum = sum_of(state.hash_sum - record_hash(selection))


def is_selected(command: CommandRecord, begun_at: int, selection: BeginCancel) -> bool:
    """Whether the selection includes the command. A command that was redriven or redone afterwards is excluded."""
    return bisect_right(selection.bounds, command.index) % 2 == 1 and run_index(command) < begun_at


def is_being_cancelled(state: OutboxState, command: CommandRecord) -> bool:
    return any(is_selected(command, *each) for each in state.cancelling.items())
