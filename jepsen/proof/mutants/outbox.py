"""Bugs in the outbox's state transitions and snapshots."""

from ....outbox.state import bookkeeping, capture, lifecycle, operator_requests
from ....outbox.state import snapshot as outbox_snapshot
from ....outbox.state.archive import Archive
from ....outbox.state.forgotten_ids import ForgottenIds
from ....outbox.state.state import OutboxState
from .mutant import mutants_of

_mutant = mutants_of("outbox")


MUTANTS = (
    _mutant("an archived id is taken for new", Archive._find, "if other == hashed:", "if False:"),
    _mutant("a forgotten id is taken for new", ForgottenIds.keep, "if ids:", "if False:"),
    _mutant("a restart changes where blocks end", outbox_snapshot._load_archive, "head.unsealed", "0"),
    _mutant(
        "a known command is added again",
        lifecycle.apply_command,
        "if known is not None:",
        "if False:",
    ),
    _mutant(
        "a deposed leader's dispatched commands are not taken over",
        lifecycle.apply_activation,
        "if after is None or command.token is None or command.token >= token:",
        "if True:",
    ),
    _mutant(
        "a dispatched naked command is retried after a failover",
        lifecycle.apply_activation,
        "TAKE_OVER_BY_GUARANTEE[guarantee]",
        "Trigger.TAKE_OVER",
    ),
    _mutant(
        "a retry resets the failure count",
        lifecycle._fail,
        "command.failures += trigger in _FAILURES",
        "command.failures = int(trigger in _FAILURES)",
    ),
    _mutant(
        "a waiting command is not pending after a snapshot",
        OutboxState.place_record,
        "if state not in TERMINAL:",
        "if state is CommandState.COMMITTED:",
    ),
    _mutant(
        "a cancel does not wait for the running attempt",
        operator_requests._cancel_trigger,
        "if command.state is CommandState.DISPATCHED:",
        "if command.state is CommandState.DISPATCHED and not command.attempt:",
    ),
    _mutant(
        "a possibly applied command is cancelled at once",
        operator_requests._cancel_trigger,
        "if cancel.absent or not may_have_been_applied(state, command, entry.term):",
        "if True:",
    ),
    _mutant(
        "a redriven command keeps its old lane position",
        operator_requests.run_again,
        "command.lane_position = entry.index",
        "pass",
    ),
    _mutant(
        "a dead letter is forgotten",
        bookkeeping._end,
        "elif command.state in FINAL:",
        "if command.state in TERMINAL:",
    ),
    _mutant(
        "cluster time is not in a snapshot",
        outbox_snapshot._load_head,
        "state.cluster_time_ns = head.cluster_time_ns",
        "pass",
    ),
    _mutant(
        "lost attempts are not read back from a snapshot",
        outbox_snapshot._load_records,
        "hash_sum += command_hash_sum(command)",
        "command.lost_attempts = 0; hash_sum += command_hash_sum(command)",
    ),
    _mutant(
        "a snapshot includes later changes",
        capture.Captures.keep,
        "capture.kept[index] = record_of(command)",
        "pass",
    ),
)
