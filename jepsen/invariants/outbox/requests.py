"""What clients and operators asked for is honoured: the order of their submissions, and their cancellations."""

from typing import Any

from ....base.token import FencingToken
from ....outbox.state.codec import ABANDON, CANCEL, EXPIRY, REDRIVE, Redrive, decode
from ....outbox.state.command_state import CommandState
from ....outbox.state.follow_ups import origin_of
from ....raft.core.entry import Entry
from ...sim.resource import OutsideResource, ResourceCall
from ..ledger import Ledger, is_outbox
from ..observed import ObservedNode
from ..property import Property
from .calls import effects_of, text


class SubmissionOrder(Property):
    """The commands that one client or one table submitted to a lane take effect in that order.

    A redo gives a command a new place. So does a redrive that is not in place, and a new submission after a restore has
    lost the command.
    """

    name = "submission order"
    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._latest: dict[tuple[str, str], str] = {}
        """The command that last took effect, by resource and lane."""

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        ledger, submitted = self.ledger, self.ledger.world.submitted
        for attempt in effects_of(call) if call.token.incarnation == ledger.incarnation else ():
            name, lane = attempt.operation_id, (call.resource, attempt.lane)
            moved = name in ledger.moved or name in ledger.redone or name in ledger.unknowable
            if attempt.lane and name in submitted and not moved:
                latest, order = self._latest.get(lane, name), list(submitted)
                if order.index(name) < order.index(latest):
                    raise self.broken(
                        f"{name!r} was submitted before {latest!r}, but took effect later in {text(call)}"
                    )
                self._latest[lane] = name

    def resource_restored(self, resource: OutsideResource) -> None:
        self._latest = {lane: name for lane, name in self._latest.items() if lane[0] != resource.name}

    def incarnation_began(self, kept_index: int) -> None:
        """A restored cluster finds out that a lane has moved on by querying the later commands that it knows of."""
        self._latest = {
            lane: name
            for lane, name in self._latest.items()
            if self.ledger.world.resources[lane[0]].spec.queryable and name not in self.ledger.unknowable
        }


class CancelHolds(Property):
    """No attempt starts after a request to cancel its command, unless the command is redriven.

    Only an attempt that was dispatched before the request may still arrive, or one from an earlier leader.
    """

    name = "no attempt after cancel"
    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._requests: dict[str, tuple[int, FencingToken, int]] = {}
        """By operation id: the index of the request, the token of its leader, and the last attempt before it."""

    def applied(self, node: ObservedNode, entries: list[Entry], results: list[Any]) -> None:
        for entry, changed in zip(entries, results, strict=True):
            # A request that came too late changes no command.
            for command in changed if is_outbox(entry, CANCEL) or is_outbox(entry, ABANDON) else ():
                token = FencingToken(self.ledger.incarnation, entry.term)
                for row in command.history:
                    if row.index == entry.index:
                        self._requests[command.operation_id] = (entry.index, token, row.attempt)

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        for attempt in call.attempts:
            index, token, last = self._requests.get(attempt.operation_id, (0, call.token, 0))
            # A redriven command is sent with the index of its redrive, unless it has kept its place.
            since = max(attempt.index, self.ledger.put_back_at.get(attempt.operation_id, 0))
            if since < index and call.token >= token and attempt.number > last:
                raise self.broken(
                    f"entry {index} asked to cancel {attempt.operation_id!r} after attempt {last}, and attempt "
                    f"{attempt.number} followed in {text(call)}"
                )

    def incarnation_began(self, kept_index: int) -> None:
        unknowable = self.ledger.unknowable
        self._requests = {
            name: request
            for name, request in self._requests.items()
            if request[0] <= kept_index and name not in unknowable
        }


class EndingsSurvive(Property):
    """A restored cluster does not send a command that had failed for good or was to be cancelled, unless it is
    redriven. With ``keep_rows`` that includes the endings after the backup, whether or not a client was told of them.
    """

    name = "endings survive"
    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._first = ledger
        self._ended: dict[str, str] = {}
        """The state of each such command in the lost log, by operation id."""

    def incarnation_began(self, kept_index: int) -> None:
        lost = self._first.reference.caught_up(None, self.ledger.endings_kept_to).machine
        for each in lost.commands.values():
            ended = each.state in (CommandState.FAILED, CommandState.DEAD) or each.cancel_ns
            # A command that is lost and submitted again creates its follow-up again, under the same id.
            if ended and self.ledger.unknowable.isdisjoint((each.operation_id, origin_of(each))):
                self._ended[each.operation_id] = each.state

    def applied(self, node: ObservedNode, entries: list[Entry], results: list[Any]) -> None:
        for entry in entries if self._ended else ():
            if is_outbox(entry, REDRIVE) and isinstance(redrive := decode(entry.data), Redrive):
                self._ended.pop(redrive.operation_id, None)

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        for attempt in call.attempts if call.token.incarnation == self.ledger.incarnation else ():
            if state := self._ended.get(attempt.operation_id):
                raise self.broken(f"{attempt.operation_id!r} was {state} before the restore, and is in {text(call)}")


class TimelyCancelWins(Property):
    """A command is never sent to its resource if its cancellation committed with its row, or before it was due. Nor
    does its deadline make it a dead letter, which a redrive would send.

    Without ``keep_rows``, a restore loses a cancellation that was taken after the backup. With it, the command may come
    back in doubt, and an operator who has resolved it can override the cancellation by redriving it by its id.
    """

    name = "timely cancellation wins"
    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._cancelled_at: dict[str, int] = {}
        self._lost: set[str] = set()
        self._overridden: set[str] = set()

    def _must_win(self, operation_id: str) -> bool:
        database = self.ledger.world.database
        excused = operation_id in self._lost or operation_id in self._overridden
        return bool(database and database.cancelled.get(operation_id)) and not excused

    def applied(self, node: ObservedNode, entries: list[Entry], results: list[Any]) -> None:
        for entry, changed in zip(entries, results, strict=True):
            for command in changed if is_outbox(entry, CANCEL) else ():
                self._cancelled_at.setdefault(command.operation_id, entry.index)
            redrive = decode(entry.data) if self.ledger.incarnation > 1 and is_outbox(entry, REDRIVE) else None
            if isinstance(redrive, Redrive) and not redrive.unless_cancelled:
                self._overridden |= {redrive.operation_id} & self._cancelled_at.keys()
            for command in changed if is_outbox(entry, EXPIRY) else ():
                if self._must_win(command.operation_id):
                    raise self.broken(f"{command.operation_id!r} was cancelled in time, and expired at {entry.index}")

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        for attempt in call.attempts:
            if self._must_win(attempt.operation_id):
                raise self.broken(f"{attempt.operation_id!r} was cancelled in time, and was sent in {text(call)}")

    def incarnation_began(self, kept_index: int) -> None:
        if (database := self.ledger.world.database) and not database.keep_ns:
            later = {name for name, index in self._cancelled_at.items() if index > kept_index}
            self._lost = (later | self.ledger.unknowable) - database.cancellations()
