"""Forgets finished commands by age or by count. Commands that are unfinished or wait for an operator are always kept.

From feature level 9, the id of a forgotten command is kept as a hash, so that the command cannot run again.

Commands that finished at the same time are forgotten together, so their order need not survive a snapshot.

Forgetting a command leaves its bytes in the first volume of the archive, which may stay in use for weeks. So from
feature level 3 the forgetting is followed by a *purge*, which cuts them out. It is part of applying, so that all nodes
keep the same volumes. Each node then deletes the files that predate the purge (``node.purging``).
"""

from itertools import takewhile

from ...base.levels import (
    FAILED_FOLLOW_UPS_LEVEL,
    FORGOTTEN_IDS_LEVEL,
    PURGE_LEVEL,
    SCHEDULED_IDS_LEVEL,
    STABLE_IDS_LEVEL,
    UUID_VARIANT_LEVEL,
)
from ...raft.core.entry import Entry
from .blocks import Run
from .bookkeeping import drop_loss
from .codec import SUSPENDED, Retention
from .forgotten_ids import DAY_NS, could_return
from .operation_id import has_uuid_variant, latest_believed_ns, time_in_id_ns
from .record import CommandRecord
from .state import OutboxState, Purge, Spared
from .state_digest import command_hash_sum, hidden_hash, record_hash, sum_of

COUNT_AGE_NS = 600 * 1_000_000_000
"""The count limit never removes commands that finished less than this long ago, since clients may still retry."""

AFTER_REPAIR_NS = 600 * 1_000_000_000
"""Nothing is forgotten while a loss is open, or for this long afterwards. A repair needs the commands, and the rows
that have waited for the repair must still be recognised as repeats.
"""

SPARED_NS = 7 * DAY_NS
"""A ledger keeps a command for at least this long after the cluster has forgotten it, unless the retention is as short.

Under load, the count limit forgets commands within hours. Last night's backup would otherwise execute them again.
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
    """Whether the cluster may have had a command with this unknown id, and forgotten it. May read the disk."""
    is_old = 0 < time_in_id_ns(operation_id) <= state.forgotten_ids_ns
    if is_old and (state.level < UUID_VARIANT_LEVEL or has_uuid_variant(operation_id)):
        return True
    return state.forgotten_ids.count > 0 and state.forgotten_ids.get(operation_id) is not None


def next_due_ns(state: OutboxState) -> int:
    """The cluster time at which :func:`forget_old` next has work; 0 if it has none."""
    return min(filter(None, (_forgetting_due_ns(state), _purge_due_ns(state), _freeing_due_ns(state))), default=0)


def _freeing_due_ns(state: OutboxState) -> int:
    """The cluster time at which forgotten ids may next be used again; 0 if never."""
    retention = state.retention
    if not retention.reuse_after_ns or not state.forgotten_ids.count or retention.window_ns >= SUSPENDED:
        return 0
    return state.forgotten_ids.oldest_end_ns() + retention.reuse_after_ns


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


def prunable_below(state: OutboxState, remembered_from: int) -> int:
    """The log index below which no ledger needs a command any more, not even for a restore."""
    # A ledger that ignores ``Attempt._reuse``, as a plugin's does, would take the reuse of an id for a repeat.
    is_short = 0 < state.retention.age_limit_ns <= SPARED_NS or state.retention.reuse_after_ns
    return remembered_from if is_short or state.level < FORGOTTEN_IDS_LEVEL else state.spared.prunable


def forget_old(state: OutboxState) -> None:
    """Forget the commands whose retention has ended, and purge the archive if a purge is due."""
    enough, last_ns = state.forgotten + FORGOTTEN_AT_ONCE, -1
    while state.archive.count or state.ended:
        ended_ns = _oldest_ns(state)
        if ended_ns != last_ns and (state.forgotten >= enough or not _is_due(state, _forgetting_due_ns(state))):
            break
        last_ns = ended_ns
        ids, judged_ns = forget_run(state) if state.archive.count else _forget_resident(state)
        state.forgotten += len(ids)
        # An outdated copy of a redriven command is not counted as forgotten, but removing it uses up the budget too.
        enough -= not ids
        state.forgotten_ids_ns = max(state.forgotten_ids_ns, latest_believed_ns(ids, judged_ns))
        if state.level >= FORGOTTEN_IDS_LEVEL:
            state.forgotten_ids.keep([each for each in ids if could_return(each, judged_ns)], ended_ns)
        else:
            _note_free_ids(state, ended_ns)
    if _is_due(state, _freeing_due_ns(state)):
        until_ns = state.cluster_time_ns - state.retention.reuse_after_ns
        _note_free_ids(state, min(until_ns, state.forgotten_ids.last_ns))
        state.forgotten_ids.free_until(until_ns)
    state.forgotten_ids.settle()
    if state.forgotten_ids.last_ns and state.cluster_time_ns >= state.spared.since_ns + SPARED_NS:
        state.spared = Spared(state.spared.next, state.lowest_remembered, state.cluster_time_ns)
    # If more commands are due to be forgotten, postpone the purge until they are. Otherwise their bytes would stay on
    # disk for another interval.
    if _is_due(state, _purge_due_ns(state)) and not _is_due(state, _forgetting_due_ns(state)):
        state.hash_sum = sum_of(state.hash_sum + state.archive.cut_forgotten())
        state.purge = Purge(state.last_applied, state.cluster_time_ns, state.forgotten, _last_forgotten_index(state))


def _note_free_ids(state: OutboxState, finished_ns: int) -> None:
    """The ids of commands that had finished by then may be used again, and their follow-ups then need other ids."""
    if finished_ns >= state.rounds.began_ns and state.incarnations and state.level >= STABLE_IDS_LEVEL:
        state.rounds = state.rounds.next(state.last_applied, state.cluster_time_ns, state.lowest_remembered)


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


def forget_run(state: OutboxState) -> tuple[list[str], int]:
    """Forget the oldest run of archived commands. Returns their ids, and the time that those are judged at."""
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
    return ids, _judged_at_ns(state, run)


def _forget_losses(state: OutboxState, ids: list[str]) -> None:
    for table in filter(None, state.losses.by_id.values()):
        for loss in filter(None, map(table.get, ids)):
            drop_loss(state, loss)


def _forget_resident(state: OutboxState) -> tuple[list[str], int]:
    command = state.ended.popleft()
    state.remove_records([command])
    _forget_losses(state, [command.operation_id])
    state.hash_sum = sum_of(state.hash_sum - command_hash_sum(command))
    state.counts[command.resource][command.state] -= 1
    return [command.operation_id], _judged_at_ns(state, command)


def _judged_at_ns(state: OutboxState, command: CommandRecord | Run) -> int:
    """The time that an id's timestamp is compared with. A scheduled row's id is ahead of its submission."""
    return command.finished_ns if state.level >= SCHEDULED_IDS_LEVEL else command.submitted_ns
