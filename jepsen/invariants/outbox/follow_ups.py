"""Each time a command ends in a way that calls for a follow-up, exactly one is created (docs/lifecycle.md).

The expected follow-ups are derived from the simulated resources' own definitions. So the check also catches a leader
that fails to write those definitions to the log. The properties in ``effects`` check follow-ups like any other command.
"""

import json

from ....outbox.state.bookkeeping import HISTORY_ROWS_MAX
from ....outbox.state.causes import Cause
from ....outbox.state.codec import ABANDON, ENQUEUE, PLACE, Abandon, decode
from ....outbox.state.command_state import CommandState
from ....outbox.state.follow_up_ids import is_stable_id
from ....outbox.state.loss_table import LossStatus, Lost
from ....outbox.state.on_end import MACHINE, OnEndInLane, is_follow_up_id
from ....outbox.state.record import CommandRecord
from ....outbox.state.state import FollowUp
from ....raft.core.entry import Entry
from ...sim.resource import OutsideResource, ResourceCall
from ..ledger import Ledger, is_outbox
from ..property import Replaying
from ..reference import Replay
from .calls import effects_of, text


class OneFollowUp(Replaying):
    name = "one follow-up"
    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._ids: dict[str, tuple[Entry, FollowUp]] = {}
        """Each follow-up and the entry that created it, by id. It includes follow-ups that were lost in a restore."""
        self._first_ids: dict[tuple[str, bytes, str, int], str] = {}
        """The follow-up id for the first time that a command ended in a state. The key is
        (operation id, digest, state, round)."""
        self._lanes: dict[int, str] = {}
        """The lane of each command's latest follow-up, by the command's index."""
        self._endings: dict[str, tuple[int, CommandRecord]] = {}
        """The index and the command of each ending in this incarnation, by its follow-up's id."""
        self._delivered: dict[int | tuple[str, str], int] = {}
        """The index of the newest ending that took effect, by its command's index, and by its resource and lane."""

    def incarnation_began(self, kept_index: int) -> None:
        self._replay, self._lanes, self._endings, self._delivered = None, {}, {}, {}

    def resource_restored(self, resource: OutsideResource) -> None:
        self._delivered = {}

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        """A target never gets an older ending after a newer one of its command or, with ``on_end_in_lane``, lane.

        A redrive or a redo moves a follow-up behind those of the lane's other commands.
        """
        for attempt in effects_of(call):
            if attempt.operation_id not in self._endings:
                continue
            index, command = self._endings[attempt.operation_id]
            keys: list[int | tuple[str, str]] = [command.index]
            in_lane = isinstance(self.ledger.world.on_end[command.resource, command.effect], OnEndInLane)
            if in_lane and command.lane and attempt.operation_id not in self.ledger.redriven | self.ledger.redone:
                keys.append((command.resource, command.lane))
            for key in keys:
                if index < self._delivered.get(key, 0):
                    raise self.broken(f"{attempt.operation_id!r} took effect after a newer ending, in {text(call)}")
                self._delivered[key] = index

    def _is_needed(self) -> bool:
        return bool(self.ledger.world.on_end)

    def _apply(self, replay: Replay, entry: Entry) -> None:
        machine = replay.machine
        tables = (*machine.pending.values(), *machine.dead.values())
        states = {operation: operation.state for table in tables for operation in table.values()}
        waiting = _waiting(replay)
        replay.applier.apply([entry])
        if (is_outbox(entry, PLACE) or is_outbox(entry, ENQUEUE)) and (placed := machine.by_index.get(entry.index)):
            # It ends at once if its id belongs to another command, or if it had ended before a restore.
            states[placed] = CommandState.COMMITTED
        if is_outbox(entry, ABANDON) and isinstance(abandon := decode(entry.data), Abandon):
            waiting = [each for each in waiting if each.id not in abandon.ids]
        if waiting and is_outbox(entry, ENQUEUE):
            self._enqueued(entry, waiting.pop(0), machine.by_index.get(entry.index))
        now = _waiting(replay)
        if now[: len(waiting)] != waiting:
            raise self.broken(f"entry {entry.index} drops or reorders follow-ups: {waiting} became {now}")
        created = now[len(waiting) :]
        for operation, state in states.items():
            on_end = self.ledger.world.on_end.get((operation.resource, operation.effect))
            if on_end is None or operation.state is state or operation.state not in on_end.states:
                continue
            if Cause.DROPPED in operation.causes:
                continue
            if operation.cancel_ns and machine.losses.status(Lost.ROW, operation.operation_id) is LossStatus.ABANDONED:
                continue
            own = [each for each in created if each.command_id == operation.operation_id]
            expected = [(on_end.resource, on_end.effect, operation.state, operation.result, operation.payload)]
            if [(each.resource, each.effect, each.state, each.result, each.request) for each in own] != expected:
                raise self.broken(f"entry {entry.index} makes {operation.operation_id!r} {operation.state}, with {own}")
            created.remove(own[0])
            self._check_names(entry, operation, own[0])
            if on_end.resource != MACHINE:
                self._check_stable(operation, machine.rounds.of(operation.index), own[0])
            self.ledger.world.reports.add(own[0], self.ledger.incarnation)
            if self.ledger.world.reports.repeats(own[0].id):
                self.ledger.unknowable.add(own[0].id)
            self._endings[own[0].id] = entry.index, operation
        if created:
            raise self.broken(f"entry {entry.index} creates follow-ups without an ending: {created}")

    def _check_names(self, entry: Entry, operation: CommandRecord, follow_up: FollowUp) -> None:
        # Another log may reach the same ending again, and a forced recovery commits its surviving entries again.
        made_by, first = self._ids.setdefault(follow_up.id, (entry, follow_up))
        is_same = (first.command_id, first.state) == (follow_up.command_id, follow_up.state)
        if made_by != entry and (follow_up.id in self._endings or not is_same or not is_stable_id(follow_up.id)):
            raise self.broken(f"{follow_up} has the id of an earlier one, so it would be taken for a repeat")
        earlier = self._lanes.get(operation.index)
        if earlier == "" and operation.operation_id in self.ledger.redone:
            # The lane begins after the redone success. ``called`` checks that the success is not overtaken.
            earlier = follow_up.lane
        if earlier is not None and not (earlier and earlier == follow_up.lane):
            raise self.broken(f"{follow_up} may overtake an earlier ending, whose lane is {earlier!r}")
        self._lanes[operation.index] = follow_up.lane

    def _check_stable(self, operation: CommandRecord, in_round: int, follow_up: FollowUp) -> None:
        """Every log that gets a command in the same round must give its first ending in a state the same id."""
        if sum(row.state == operation.state for row in operation.rows) > 1 or len(operation.rows) >= HISTORY_ROWS_MAX:
            return
        key = (
            operation.operation_id,
            b"" if is_follow_up_id(operation.operation_id) else operation.digest,
            operation.state,
            in_round,
        )
        if (first := self._first_ids.setdefault(key, follow_up.id)) != follow_up.id:
            raise self.broken(f"{follow_up} had the id {first!r} before, so its resource would apply it again")

    def _enqueued(self, entry: Entry, oldest: FollowUp, placed: CommandRecord | None) -> None:
        if placed is not None:
            told = json.loads(placed.payload)
            found = (placed.operation_id, placed.resource, placed.lane, told["command_id"], told["state"])
            if found == (oldest.id, oldest.resource, oldest.lane, oldest.command_id, oldest.state):
                return
        raise self.broken(f"entry {entry.index} is the place of {oldest}, and holds {placed}")

    def finished(self) -> None:
        if self._replay is not None and self._replay.machine.index_queue:
            raise self.broken(f"follow-ups never got an index: {list(self._replay.machine.index_queue)}")


def _waiting(replay: Replay) -> list[FollowUp]:
    """The follow-ups in the queue. ``ExactCommands`` checks the rest of it."""
    return [each for each in replay.machine.index_queue.values() if isinstance(each, FollowUp)]
