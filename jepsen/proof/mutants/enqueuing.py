"""Bugs in what a state machine enqueues, and in the endings that it gets."""

from ....machines.applying import endings, snapshot_head
from ....machines.applying.applier import ProposalApplier
from ....machines.hosts.disk.state import DiskState
from ....outbox.dispatch.dispatcher import Dispatcher
from ....outbox.dispatch.follow_ups import FollowUps
from ....outbox.state import enqueued
from .mutant import mutants_of

_mutant = mutants_of("machines")
_WAIT = (Dispatcher._awaits_cancel, "each.operation_id in cancelled")
_IF_EARLIER = "any(it.id == each.operation_id and it.index < each.index for it in machine.index_queue.values())"
"""Waits only for a cancellation that came before the command's index. By itself, this breaks no property."""

MUTANTS = (
    _mutant("a replay from bookmarks loses its commands", DiskState.open, "newest.enqueued or {}", "{}"),
    _mutant(
        "a rolled-back change keeps its commands",
        ProposalApplier._execute,
        "return REJECTED,",
        "self.enqueued = context._close(); return REJECTED,",
    ),
    _mutant("a change's commands are queued in reverse", enqueued.add_enqueued, "in enqueued:", "in enqueued[::-1]:"),
    _mutant("a command with a used id is dropped", enqueued.apply_place, "known.is_command(", "bool("),
    _mutant("default ids repeat after a restore", enqueued.default_id, "-{time_ns:x}", ""),
    _mutant("a machine's cancellation is dropped", FollowUps._entries_for, "if not enqueued.cancels:", "if True:"),
    _mutant(
        "a machine cancels before the restore has marked the command",
        FollowUps._entries_for,
        "self._before_cancel(command)",
        "pass",
    )._replace(also=((*_WAIT, _IF_EARLIER),)),  # Otherwise the lost cluster does not send such a command.
    _mutant("a command starts while its cancellation is in the queue", *_WAIT, "False"),
    _mutant("an ending is not deduplicated", ProposalApplier._deliver, "endings.get(name) == DELIVERED", "False"),
    _mutant("delivered endings are not in a snapshot", snapshot_head.write_head, "dict(ids.endings) or None", "None"),
    _mutant(
        "an ending is forgotten too early", endings.Deliveries._is_finished, "command.state in _NEVER_AGAIN", "True"
    ),
)
