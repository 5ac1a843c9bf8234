"""Serves the methods with which an operator lists losses, has lost effects executed again, and accepts the rest.

A repair may concern more commands than one entry can name. Each of its entries leaves a valid state, so the operator
can simply repeat a repair that was interrupted.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Generator, Iterator
from typing import Any, TypeVar

from ....api.losses import (
    LISTED_MAX,
    Accepted,
    AcceptLoss,
    DisagreementStatus,
    ListLosses,
    LossPage,
    LostCommand,
    RedoEffects,
    Redone,
)
from ....api.method import serves
from ....base.errors import Busy, NotFound, NotLeader, OutcomeUnknown, WrongState
from ....base.levels import RECEIPTS_LEVEL, STAMPS_LEVEL
from ....base.replies import Reply
from ....base.values import suggested
from ....outbox.dispatch.proposing import propose
from ....outbox.dispatch.sources import Leadership
from ....outbox.state.codec import Abandon, Losses, OutboxEntry, Redo, check_note
from ....outbox.state.command_state import CommandState
from ....outbox.state.follow_ups import find_command, has_newer_ending, origin_of
from ....outbox.state.loss_table import CommandLoss, LossStatus, Lost
from ....outbox.state.losses import NAMED_AT_ONCE
from ....outbox.state.record import TERMINAL, CommandRecord
from ....outbox.state.transitions import TRANSITIONS, Trigger
from ....raft.node.calls import PendingCall, unknown
from .events import OperatorAccepts, Refuse, Store
from .step import step
from .store import CounterpartStore

T = TypeVar("T")
_Repair = Generator[list[OutboxEntry], None, T]
"""Yields the entries to commit before it goes on, and returns the reply."""

EXAMINED_MAX = 10_000


class RepairCalls:
    def __init__(
        self,
        records: CounterpartStore,
        require_leader: Callable[[], None],
        uncompared: Callable[[], list[str]],
        may_have_been_applied: Callable[[CommandRecord], bool],
    ) -> None:
        """``uncompared`` lists the sources that may have lost rows which are not recorded yet."""
        self._records = records
        self._machine = records.machine
        self._require_leader = require_leader
        self._uncompared = uncompared
        self._may_have_been_applied = may_have_been_applied

    @serves(ListLosses)
    def losses(self, request: ListLosses) -> LossPage:
        self._check_name(request.name)
        table, limit = self._machine.losses, min(max(request.limit, 1), LISTED_MAX)
        losses, last = next(table.pages(EXAMINED_MAX, request.after), ([], 0))
        losses = [each for each in losses if request.name in ("", each.name) and request.lost in ("", each.lost)]
        losses = [each for each in losses if request.accepted or each.status is LossStatus.OPEN]
        last = losses[limit - 1].number if len(losses) > limit else last
        return LossPage(list(map(self._listed, losses[:limit])), last if last + 1 < table.next_number else 0)

    def _listed(self, loss: CommandLoss) -> LostCommand:
        command, row = self._command(loss), self._machine.losses.status(Lost.ROW, loss.operation_id)
        return LostCommand(
            id=loss.operation_id,
            lost=loss.lost.value,
            name=loss.name,
            resource=command.resource,
            effect=command.effect,
            lane=command.lane,
            state=command.state,
            follows=origin_of(command),
            row_lost=row is not None,
            held=row is LossStatus.OPEN and command.state not in TERMINAL,
            accepted=loss.status in (LossStatus.ACCEPTED, LossStatus.ABANDONED),
            may_have_been_applied=command.state is not CommandState.SUCCEEDED and self._may_have_been_applied(command),
            cancel_asked=bool(command.cancel_ns),
        )

    @serves(AcceptLoss)
    def accept(self, request: AcceptLoss, reply: Reply[Accepted]) -> None:
        records, tenure, name = self._records, self._tenure(request.name, request.note), request.name
        messages = records.messages(log := records.state())
        actions = step(log, OperatorAccepts(name))
        if actions and isinstance(actions[0], Refuse):
            message, remedy = messages.refusal(actions[0])
            raise WrongState(f"nothing was accepted, because this needs a new incarnation: {message}", next_step=remedy)
        effects = (
            DisagreementStatus("resource", each, *cause, False) for each, cause in messages.lost_effects().items()
        )
        accepted = [each for each in (*messages.disagreements(), *effects) if name in ("", each.name)]
        body = Accepted(accepted, [each for each in log.vanished if name in ("", each)])
        if accepted:
            records.levels.require("accepting a loss", RECEIPTS_LEVEL if request.cancel else STAMPS_LEVEL)
        # These entries also record who has accepted the losses, and why.
        stores = {(key := f"{each.subject} {each.name}"): Store(key, log.record(key), True) for each in accepted}
        stores |= {each.key: each for each in actions if isinstance(each, Store)}
        call, repair = (
            PendingCall(records.loop, reply, request.limit_s, _unfinished),
            self._accept(request, tenure, body),
        )

        def stored(applied: bool) -> None:
            self._continue(tenure, call, repair) if applied else call.fail(_unfinished())

        records.write(tenure, list(stores.values()), call.contained(stored), by=request.by, note=request.note)

    def _accept(self, request: AcceptLoss, tenure: Leadership, body: Accepted) -> _Repair[Accepted]:
        table = self._machine.losses
        for losses in self._open(request.name):
            accepted, abandoned = defaultdict[tuple[Lost, str], list[str]](list), defaultdict[str, list[str]](list)
            first = len(body.commands)
            for loss in losses:
                command, name, is_row = self._command(loss), loss.operation_id, loss.lost is Lost.ROW
                if is_row and request.cancel:
                    abandoned[command.resource].append(name)
                else:
                    accepted[loss.lost, loss.name].append(name)
                if is_row and table.status(Lost.EFFECT, name) is LossStatus.OPEN:
                    accepted[Lost.EFFECT, command.resource].append(name)
                if is_row and command.state not in TERMINAL:
                    body.unfinished += 1
                    body.commands += [name][: LISTED_MAX - len(body.commands)]
                    if request.cancel:
                        tenure.prepare_to_cancel(command)
            yield [
                *(Losses(lost, name, LossStatus.ACCEPTED, ids) for (lost, name), ids in accepted.items()),
                *(Abandon(resource, tenure.token, ids, request.note) for resource, ids in abandoned.items()),
            ]
            if request.cancel:
                body.too_late += filter(self._may_have_taken_effect, body.commands[first:])
        return body

    def _may_have_taken_effect(self, name: str) -> bool:
        if (command := find_command(self._machine, name)) is None:
            return False  # It was a follow-up that had not been submitted yet.
        return command.state is CommandState.SUCCEEDED or self._may_have_been_applied(command)

    @serves(RedoEffects)
    def redo(self, request: RedoEffects, reply: Reply[Redone]) -> None:
        tenure, resource = self._tenure(request.resource, request.note), request.resource
        self._records.levels.require("executing lost effects again", RECEIPTS_LEVEL)
        if resource not in self._records.effects.resources:
            raise NotFound(f"the leader has no resource {resource!r}", next_step="fencepost cluster losses")
        known = self._machine.losses.by_id[Lost.EFFECT]
        for name in request.ids:
            if name not in known or known[name].name != resource:
                why = f"resource {resource!r} is not known to lack the effect of {name!r}; nothing was changed"
                raise WrongState(why, next_step=suggested("cluster losses", resource))
        unexamined = [*self._uncompared(), *filter(tenure.is_checking_ledger, [resource])]
        if unexamined and not request.ids:
            why = f"the leader has yet to find out what {unexamined[0]!r} has lost; nothing was changed"
            raise Busy(why, next_step="retry once it is available, or name the commands")
        self._continue(
            tenure, PendingCall(self._records.loop, reply, request.limit_s, _unfinished), self._redo(request)
        )

    def _redo(self, request: RedoEffects) -> _Repair[Redone]:
        machine, named, chosen, skipped = self._machine, set(request.ids), list[CommandRecord](), list[str]()
        for losses in self._open(request.resource, named):
            for command in [self._command(each) for each in losses if each.lost is Lost.EFFECT]:
                is_unwanted = command.cancel_ns or command.operation_id in machine.losses.by_id[Lost.ROW]
                if command.state not in TRANSITIONS[Trigger.REDO]:
                    continue  # It is being redone already, or was cancelled meanwhile.
                if named or not (is_unwanted or has_newer_ending(machine, command)):
                    chosen.append(command)
                else:
                    skipped.append(command.operation_id)
            yield []
        chosen.sort(key=lambda command: command.lane_position)
        scheduled_lanes = machine.backlogs[request.resource].scheduled_lanes
        late = [each.operation_id for each in chosen if each.lane in scheduled_lanes]
        ids = [each.operation_id for each in chosen]
        for first in range(0, len(ids), NAMED_AT_ONCE):
            part, rows = ids[first : first + NAMED_AT_ONCE], machine.losses.by_id[Lost.ROW]
            # To name a command is to choose that it runs, even if its row is lost or it was to be cancelled.
            accepted = [
                Losses(Lost.ROW, rows[name].name, LossStatus.ACCEPTED, [name])
                for name in part
                if named and name in rows
            ]
            yield [*accepted, *(Redo(name, request.by, request.note, not named) for name in part)]
        # A redo has settled the lost follow-ups of its own command, so those are not left for the operator.
        left = sum(machine.losses.status(Lost.EFFECT, name) is LossStatus.OPEN for name in skipped)
        return Redone(len(ids), ids[:LISTED_MAX], left, late[:LISTED_MAX])

    def _open(self, name: str, ids: set[str] | None = None) -> Iterator[list[CommandLoss]]:
        """The open losses of a source or a resource, or of all, in pages. ``ids`` selects accepted ones too."""
        for losses, _ in self._machine.losses.pages(NAMED_AT_ONCE):
            own = (each for each in losses if name in ("", each.name))
            yield [each for each in own if (each.operation_id in ids if ids else each.status is LossStatus.OPEN)]

    def _continue(self, tenure: Leadership, call: PendingCall, repair: _Repair[Any]) -> None:
        """The repair goes on after its call has timed out, for as long as this node leads."""
        if tenure.authority.revoked:
            call.fail(_unfinished())
            return
        try:
            entries = next(repair)
        except StopIteration as end:
            self._records.repairs += 1
            call.answer(end.value)
            return
        loop, again = self._records.loop, call.contained(lambda: self._continue(tenure, call, repair))
        if entries:
            propose(loop, *entries, applied=again, failed=lambda: call.fail(_unfinished()))
        else:
            loop.event_loop.call_soon(again)

    def _command(self, loss: CommandLoss) -> CommandRecord:
        command = find_command(self._machine, loss.operation_id)
        assert command is not None
        return command

    def _tenure(self, name: str, note: str) -> Leadership:
        self._require_leader()
        check_note(note)
        if (tenure := self._records.effects.acting) is None:
            raise NotLeader("this node was elected, but is not ready to lead yet")
        self._check_name(name)
        return tenure

    def _check_name(self, name: str) -> None:
        records = self._records
        recorded = (key.partition(" ")[2] for key in records.applied)
        if name not in {"", *records.once_defined, *records.effects.resources, *self._machine.tokens, *recorded}:
            raise NotFound(f"the cluster knows no source or resource {name!r}", next_step="fencepost status")


def _unfinished() -> OutcomeUnknown:
    return unknown("all of the change was committed", "run the command again")
