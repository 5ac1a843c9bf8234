"""Lets the first attempt at a ``keyed`` resource share the log write of its submission, which saves one commit.

The dispatch entry follows the submissions in their write, and names the indexes that they are about to get. It is
judged on apply like any other, so it does nothing for a submission that turns out to be a repeat. The call still waits
until the entry is applied.

This is done only where the dispatcher would start the command as soon as it is applied. It is never done at a ``naked``
resource, where a failover during that write would put commands in doubt that nobody has even acknowledged.
"""

from collections.abc import Mapping, Sequence
from itertools import batched

from ...raft.core.entry import EntryKind
from ..state.codec import DISPATCH, OUTCOME, SUBMIT, Command, decode
from .choosing.queue import BATCH_BYTES_MAX
from .dispatcher import Dispatcher
from .shared_entries import ROWS_COLLECTED_MAX


def dispatch_early(free: Mapping[str, Dispatcher], proposals: Sequence[tuple[int, bytes]], first_index: int) -> None:
    """Dispatch the leading submissions of a write. Every entry before that write must be applied.

    The search ends at the first command that has to wait, and at any entry that could put a command into a lane, so no
    command overtakes another.
    """
    chosen: dict[str, list[int]] = {name: [] for name in free}
    room = {name: each.free_calls * each.batch_size for name, each in free.items()}
    lanes, bytes_left = set[tuple[str, str]](), BATCH_BYTES_MAX
    for index, (kind, data) in enumerate(proposals[:ROWS_COLLECTED_MAX], first_index):
        if kind != EntryKind.OUTBOX or data[1] not in (SUBMIT, DISPATCH, OUTCOME):
            break
        if data[1] != SUBMIT:
            continue
        command = decode(data)
        assert isinstance(command, Command)
        name, lane, bytes_left = command.resource, command.lane, bytes_left - len(data)
        if name not in free:
            continue
        if lane and (name, lane) in lanes:
            return  # The dispatcher may be able to put these into one call.
        if len(chosen[name]) == room[name] or bytes_left < 0 or not free[name].would_start(command):
            break
        lanes.add((name, lane))
        chosen[name].append(index)
    for name, indexes in chosen.items():
        if indexes:
            free[name].start_early(list(batched(indexes, free[name].batch_size, strict=False)))
