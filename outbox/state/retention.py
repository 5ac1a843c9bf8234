"""Forgets finished commands by age or by count. Commands that are unfinished or wait for an operator are always kept.

Commands that finished at the same time are forgotten together, so their order need not survive a snapshot.

Forgetting a command leaves its bytes in the first volume of the archive, which may stay in use for weeks. So from
feature level 3 the forgetting is followed by a *purge*, which cuts them out. It is part of applying, so that all nodes
keep the same volumes. Each node then deletes the files that predate the purge (``node.purging``).
"""

from __future__ import annotations

from itertools import takewhile

from ...base.levels import (
    FAILED_FOLLOW_UPS_LEVEL,
    PURGE_LEVEL,
    SCHEDULED_IDS_LEVEL,
    STABLE_IDS_LEVEL,
    UUID_VARIANT_LEVEL,
)
from ...raft.core.entry import Entry
from .blocks import Run
from .bookkeeping import drop_loss
from .codec import Retention
from .operation_id import believed_time_ns, has_uuid_variant, latest_believed_ns, time_in_id_ns
from .record import CommandRecord
from .state import OutboxState, Purge
from .state_digest import command_hash_sum, hidden_hash, record_hash, sum_of

COUNT_AGE_NS = 600 * 1_000_000_000
"""The count limit never removes commands that finished less than this long ago, since clients may still retry."""

AFTER_REPAIR_NS = 600 * 1_000_000_000
"""Nothing is forgotten while a loss is open, or for this long afterwards. A repair needs the commands, and the rows
that have waited for the repair must still be recognised as repeats.
"""

FORGOTTEN_AT_ONCE = 64
"""The most commands that applying one entry forgets, so that no entry takes much longer than others.

Commands that finished at the same time are always forgotten together, even beyond this limit.
"""

PURGE_INTERVAL_NS = 3600 * 1_000_000_000
"""How often forgotten commands are erased from the archive's files. A shorter retention shortens the interval.

Each such purge makes every node take a snapshot.
"""


def apply_retention(state: OutboxState, entry: Entry, retention: Retention) -> None:
    was = state.retention
    state.hash_sum -= record_hash(was) if any(was) else 0
    state.retention = retention
    state.hash_sum = sum_of(state.hash_sum + (record_hash(retention) if any(retention) else 0))


def is_expired(state: OutboxState, operation_id: str) -> bool:
    """Whether the timestamp in an unknown id is so old that the cluster may have had the command and forgotten it."""
    if not 0 < time_in_id_ns(operation_id) <= state.forgotten_ids_ns:
        return False
    return state.level < UUID_VARIANT_LEVEL or has_uuid_variant(operation_id)


def next_due_ns(state: OutboxState) -> int:
    """The cluster time at which :func:`forget_old` next has work; 0 if it has none."""
    forgetting_ns, purge_ns = _forgetting_due_ns(state), _purge_due_ns(state)
    return min(forgetting_ns, purge_ns) if forgetting_ns and purge_ns else forgetting_ns or purge_ns


def _purge_due_ns(state: OutboxState) -> int:
    if state.level < PURGE_LEVEL or state.forgotten == state.purge.forgotten:
        return 0
    return state.purge.time_ns + min(state.retention.age_limit_ns or PURGE_INTERVAL_NS, PURGE_INTERVAL_NS)


def _forgetting_due_ns(state: OutboxState) -> int:
    """Cluster time at which the next command is to be forgotten; 0 if none is."""
    count = state.archive.count + len(state.ended)
    if not count or state.losses.open:
        return 0
    window_ns, ended_max = state.retention.age_limit_ns, state.retention.ended_max
    if ended_max and count > ended_max:
        window_ns = min(window_ns or COUNT_AGE_NS, COUNT_AGE_NS)
    repaired_ns = state.losses.changed_ns and state.losses.changed_ns + AFTER_REPAIR_NS
    return max(_oldest_ns(state) + window_ns, repaired_ns) if window_ns else 0


def _oldest_ns(state: OutboxState) -> int:
    return state.archive.oldest().finished_ns if state.archive.count else state.ended[0].finished_ns


def forgotten_until_ns(state: OutboxState) -> int:
    """An upper bound on the time at which any forgotten command finished; 0 if none is forgotten."""
    if not state.forgotten:
        return 0
    latest_ns = state.cluster_time_ns - min(state.retention.age_limit_ns or COUNT_AGE_NS, COUNT_AGE_NS)
    return min(latest_ns, _oldest_ns(state)) if state.archive.count or state.ended else latest_ns


def forget_old(state: OutboxState) -> None:
    """Forget the commands whose retention has ended, and purge the archive if a purge is due."""
    enough, last_ns = state.forgotten + FORGOTTEN_AT_ONCE, -1
    while state.archive.count or state.ended:
        ended_ns = _oldest_ns(state)
        if ended_ns != last_ns and (state.forgotten >= enough or not _is_due(state, _forgetting_due_ns(state))):
            break
        last_ns = ended_ns
        count, time_ns = forget_run(state) if state.archive.count else _forget_resident(state)
        state.forgotten += count
        if ended_ns >= state.rounds.began_ns and state.incarnations and state.level >= STABLE_IDS_LEVEL:
            state.rounds = state.rounds.next(state.last_applied, state.cluster_time_ns, state.lowest_remembered)
        # An outdated copy of a redriven command is not counted as forgotten, but removing it uses up the budget too.
        enough -= not count
        if time_ns > state.forgotten_ids_ns:
            state.forgotten_ids_ns = time_ns
    # If more commands are due to be forgotten, postpone the purge until they are. Otherwise their bytes would stay on
    # disk for another interval.
    if _is_due(state, _purge_due_ns(state)) and not _is_due(state, _forgetting_due_ns(state)):
        state.hash_sum = sum_of(state.hash_sum + state.archive.cut_forgotten())
        state.purge = Purge(state.last_applied, state.cluster_time_ns, state.forgotten, _last_forgotten_index(state))


def _is_due(state: OutboxState, time_ns: int) -> bool:
    return 0 < time_ns <= state.cluster_time_ns


def _last_forgotten_index(state: OutboxState) -> int:
    """An upper bound on the log index at which any forgotten command finished.

    Commands are forgotten in the order in which they finished, so the bound lies just before the oldest remembered one.
    """
    archive, ended = state.archive, state.ended
    if archive.count:
        oldest = [archive.record(archive.first, archive.skipped)]
    else:
        oldest = list(takewhile(lambda each: each.finished_ns == ended[0].finished_ns, ended))
    if state.level >= FAILED_FOLLOW_UPS_LEVEL:
        # A command that was amended or dismissed has finished again, and its history does not say at which index.
        oldest = [each for each in oldest if each.rows[-1].time_ns == each.finished_ns]
    return min((each.rows[-1].index - 1 for each in oldest), default=state.last_applied)


def forget_run(state: OutboxState) -> tuple[int, int]:
    """Forget the oldest run of archived commands. Returns their number, and the latest timestamp in their ids."""
    run, hidden = state.archive.oldest(), state.archive.hidden_in_oldest()
    ids, emptied = state.archive.forget_oldest()
    if emptied is not None:
        state.hash_sum = sum_of(state.hash_sum - emptied.hash)
    # These are only outdated copies, so their commands are not forgotten.
    for name, key in hidden.items():
        del state.archive.hidden[key]
        state.hash_sum = sum_of(state.hash_sum - hidden_hash(*key))
        ids.remove(name)
    _forget_losses(state, ids)
    state.counts[run.resource][run.state] -= len(ids)
    return len(ids), latest_believed_ns(ids, _judged_at_ns(state, run)) if ids else 0


def _forget_losses(state: OutboxState, ids: list[str]) -> None:
    for table in filter(None, state.losses.by_id.values()):
        for loss in filter(None, map(table.get, ids)):
            drop_loss(state, loss)


def _forget_resident(state: OutboxState) -> tuple[int, int]:
    command = state.ended.popleft()
    state.remove_records([command])
    _forget_losses(state, [command.operation_id])
    state.hash_sum = sum_of(state.hash_sum - command_hash_sum(command))
    state.counts[command.resource][command.state] -= 1
    return 1, believed_time_ns(command.operation_id, _judged_at_ns(state, command))


def _judged_at_ns(state: OutboxState, command: CommandRecord | Run) -> int:
    """The time that an id's timestamp is compared with. A scheduled row's id is ahead of its submission."""
    return command.finished_ns if state.level >= SCHEDULED_IDS_LEVEL else command.submitted_ns
