"""Serves the methods with which an operator lists losses, has lost effects executed again, and accepts the rest.

A repair may concern more commands than one entry can name. Each of its entries leaves a valid state, so the operator
can simply repeat a repair that was interrupted.

A redone handler may enqueue rows again that were lost with its effect. Their commands are then no longer lost, and
their own lost effects can be redone. So a redo goes on after its reply, and lists and acceptances wait for its end.
"""

from collections import defaultdict, deque
from collections.abc import Callable, Collection, Generator, Iterator

from ...api.losses import (
    LISTED_MAX,
    Accepted,
    AcceptLoss,
    CheckLosses,
    DisagreementStatus,
    ListLosses,
    LossPage,
    LostCommand,
    RedoEffects,
    Redone,
)
from ...api.method import Empty, serves
from ...base.errors import Busy, NotFound, NotLeader, OutcomeUnknown, WrongState
from ...base.replies import Reply
from ...base.units import SECOND
from ...base.values import json_or_text, suggested
from ...outbox.dispatch.proposing import propose
from ...outbox.dispatch.sources import Leadership
from ...outbox.state.codec import Abandon, Losses, OutboxEntry, Redo, check_note
from ...outbox.state.command_state import CommandState
from ...outbox.state.follow_ups import find_command, follow_ups_of, has_newer_ending, origin_of
from ...outbox.state.loss_table import CommandLoss, LossStatus, Lost
from ...outbox.state.losses import NAMED_AT_ONCE
from ...outbox.state.record import AT_REST, TERMINAL, CommandRecord
from ...outbox.state.transitions import TRANSITIONS, Trigger
from ...raft.node.apply.counterparts import Counterpart
from ...raft.node.calls import PendingCall, unknown
from .events import OperatorAccepts, Refuse, Store, server_key
from .relays import Relays
from .step import sources_with_lost_rows, step
from .store import CounterpartStore

type _Repair[T] = Generator[list[OutboxEntry] | None, None, T]
"""Yields the entries to commit before it goes on, or None for a pause."""

EXAMINED_MAX = 10_000
DETAILS_BYTES_MAX = 1 << 20
"""A page ends once its payloads and results reach this size, so that it fits in a frame."""
TROUBLE_PATIENCE_S = 5
"""How long a request waits for a failing resource. It waits for a healthy one until its own timeout."""
REDO_PATIENCE_S = 10
"""How long a redo waits for its next command to end, and then for the rows that its commands have enqueued."""
PAUSE_S = 0.02


class RepairCalls:
    def __init__(
        self,
        records: CounterpartStore,
        require_leader: Callable[[], None],
        relays: Callable[[], Relays],
        may_have_been_applied: Callable[[CommandRecord], bool],
        *,
        is_replaced: Callable[[str], bool],
    ) -> None:
        """``is_replaced`` says whether the rebuild of a delivery does a command's work again."""
        self._is_replaced = is_replaced
        self._records = records
        self._machine = records.machine
        self._require_leader = require_leader
        self._relays = relays
        self._redoing: list[Leadership] = []
        """The leadership under which each running redo began. Lists and acceptances wait while theirs is in here."""
        self._first_asked_ns: dict[str, int] = {}
        """For each resource, the time of the oldest request for its losses that has not been answered yet."""
        self._may_have_been_applied = may_have_been_applied

    @serves(ListLosses)
    def losses(self, request: ListLosses) -> LossPage:
        self._check_name(request.name)
        table, limit = self._machine.losses, min(max(request.limit, 1), LISTED_MAX)
        losses, last = next(table.pages(EXAMINED_MAX, request.after), ([], 0))
        losses = [each for each in losses if request.name in ("", each.name) and request.lost in ("", each.lost)]
        losses = [each for each in losses if request.accepted or each.status is LossStatus.OPEN]
        listed, size = list[LostCommand](), 0
        for loss in losses:
            if len(listed) == limit or size >= DETAILS_BYTES_MAX:
                last = losses[len(listed) - 1].number
                break
            listed.append(each := self._listed(loss, command := self._command(loss)))
            if request.details:
                each.payload, each.result = command.payload.decode("utf-8", "replace"), json_or_text(command.result)
                each.submitted_ns, each.finished_ns = command.submitted_ns, command.finished_ns or None
                size += len(command.payload) + len(command.result)
        return LossPage(listed, last if last + 1 < table.next_number else 0)

    def _listed(self, loss: CommandLoss, command: CommandRecord) -> LostCommand:
        row = self._machine.losses.status(Lost.ROW, loss.operation_id)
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

    @serves(CheckLosses)
    def check(self, request: CheckLosses, reply: Reply[Empty]) -> None:
        call = PendingCall(self._records.loop, reply, request.limit_s, _overdue)

        def read(tenure: Leadership) -> None:
            self._when_read(tenure, call, request.name, "retry once it is available", lambda: call.answer(Empty()))

        self._after_redos(call, request.name, "", read)

    def _after_redos(self, call: PendingCall, name: str, note: str, then: Callable[[Leadership], None]) -> None:
        def poll() -> None:
            tenure = self._tenure(name, note)
            call.later(PAUSE_S, poll) if tenure in self._redoing else then(tenure)

        call.contained(poll)()

    def _when_read(
        self, tenure: Leadership, call: PendingCall, name: str, remedy: str, then: Callable[[], None]
    ) -> None:
        """Call ``then`` once new reads have shown what ``name`` has lost. For a resource, all sources are read too."""
        records, relays, since_ns = self._records, self._relays(), self._records.effects.now_ns()
        resources = [each for each in records.effects.resources if name in ("", each)]
        sources = [each for each in records.defined if resources or name in ("", each)]
        for source in sources:
            relays.refresh(source)
        first_ns = {each: self._first_asked_ns.setdefault(each, since_ns) for each in resources}

        def is_in_trouble(resource: str) -> bool:
            if records.effects.now_ns() < since_ns + TROUBLE_PATIENCE_S * SECOND:
                return False
            check = tenure.ledger_check(resource)
            return tenure.is_unavailable(resource) or (check is not None and check.is_hindered(since_ns))

        def poll() -> None:
            if tenure.authority.revoked:
                raise NotLeader("this node no longer leads")
            unread = [each for each in sources if each in records.defined and not relays.is_current(each, since_ns)]
            checks = ((each, tenure.ledger_check(each)) for each in resources)
            unchecked = [each for each, check in checks if check and not check.is_current(since_ns, first_ns[each])]
            if failing := [*filter(relays.is_unavailable, unread), *filter(is_in_trouble, unchecked)]:
                why = f"the leader has yet to find out what {failing[0]!r} has lost; nothing was changed"
                raise Busy(why, next_step=remedy)
            if unread or unchecked:
                call.later(PAUSE_S, poll)
                return
            for each in resources:
                self._first_asked_ns.pop(each, None)
            then()

        call.contained(poll)()

    @serves(AcceptLoss)
    def accept(self, request: AcceptLoss, reply: Reply[Accepted]) -> None:
        began = False
        call = PendingCall(self._records.loop, reply, request.limit_s, lambda: _unfinished() if began else _overdue())

        def begin(tenure: Leadership) -> None:
            nonlocal began
            began = True
            (self._accept_apart if request.apart else self._begin_accept)(request, tenure, call)

        self._after_redos(call, request.name, request.note, begin)

    def _begin_accept(self, request: AcceptLoss, tenure: Leadership, call: PendingCall) -> None:
        records, name = self._records, request.name
        messages = records.messages(log := records.state())
        actions = step(log, OperatorAccepts(name, request.take_new_rows))
        if actions and isinstance(actions[0], Refuse):
            message, remedy = messages.refusal(actions[0])
            raise WrongState(f"nothing was accepted, because this needs a new incarnation: {message}", next_step=remedy)
        effects = (
            DisagreementStatus("resource", each, *cause, False) for each, cause in messages.lost_effects().items()
        )
        accepted = [each for each in (*messages.disagreements(), *effects) if name in ("", each.name)]
        body = Accepted(accepted, [each for each in log.vanished if name in ("", each)])
        body.takes_new_rows = sources_with_lost_rows(log, name) if request.take_new_rows else []
        # Store even the records that are unchanged, so that the log shows who has accepted the losses, and why.
        stores = {(key := f"{each.subject} {each.name}"): Store(key, log.record(key), True) for each in accepted}
        stores |= {each.key: each for each in actions if isinstance(each, Store)}
        repair = self._accept(request, tenure, call, body)

        def stored(applied: bool) -> None:
            self._continue(tenure, call, repair) if applied else call.fail(_unfinished())

        records.write(tenure, list(stores.values()), call.contained(stored), by=request.by, note=request.note)

    def _accept_apart(self, request: AcceptLoss, tenure: Leadership, call: PendingCall) -> None:
        """Forget that the resource has shared its database with a source. No loss is accepted."""
        if not (cause := check.why_apart() if (check := tenure.ledger_check(request.name)) else None):
            why = f"resource {request.name!r} is not known to reach another server than its sources"
            raise WrongState(f"{why}; nothing was changed", next_step="fencepost check health")
        body = Accepted([DisagreementStatus("resource", request.name, *cause, False)], [])

        def stored(applied: bool) -> None:
            call.answer(body) if applied else call.fail(_unfinished())

        forget = [Store(server_key(request.name), Counterpart())]
        self._records.write(tenure, forget, call.contained(stored), by=request.by, note=request.note)

    def _accept(self, request: AcceptLoss, tenure: Leadership, call: PendingCall, body: Accepted) -> _Repair[None]:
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
        self._records.repairs += 1
        call.answer(body)

    def _may_have_taken_effect(self, name: str) -> bool:
        if (command := find_command(self._machine, name)) is None:
            return False  # It was a follow-up that had not been submitted yet.
        return command.state is CommandState.SUCCEEDED or self._may_have_been_applied(command)

    @serves(RedoEffects)
    def redo(self, request: RedoEffects, reply: Reply[Redone]) -> None:
        tenure, resource = self._tenure(request.resource, request.note), request.resource
        if resource not in self._records.effects.resources:
            raise NotFound(f"the leader has no resource {resource!r}", next_step="fencepost cluster losses")
        known = self._machine.losses.by_id[Lost.EFFECT]
        for name in request.ids:
            if name not in known or known[name].name != resource:
                why = f"resource {resource!r} is not known to lack the effect of {name!r}; nothing was changed"
                raise WrongState(why, next_step=suggested("cluster losses", resource))
        began = False
        call = PendingCall(self._records.loop, reply, request.limit_s, lambda: _unfinished() if began else _overdue())

        def begin() -> None:
            nonlocal began
            began = True
            self._continue(tenure, call, self._redo_in_rounds(request, tenure, call))

        remedy = "retry once it is available, or name the commands"
        begin() if request.ids else self._when_read(tenure, call, resource, remedy, begin)

    def _redo_in_rounds(self, request: RedoEffects, tenure: Leadership, call: PendingCall) -> _Repair[None]:
        """Redo, and then retry the skipped commands, whose rows may have come back. A newer loss is left alone."""
        self._redoing.append(tenure)
        try:
            body, redone, skipped = yield from self._redo(request)
            call.answer(body)
            self._records.repairs += 1
            while redone and (skipped or any(lost is Lost.ROW for lost, *_ in self._machine.losses.open)):
                yield from self._await_rows_of(redone)
                _, redone, skipped = yield from self._redo(request, set(skipped))
                self._records.repairs += bool(redone)
        finally:
            self._redoing.remove(tenure)

    def _await_rows_of(self, redone: list[str]) -> _Repair[None]:
        """Wait until these commands and their follow-ups have run, and the rows that they have enqueued are read."""
        machine, now_ns, waiting = self._machine, self._records.effects.now_ns, deque(redone)
        moved_ns = now_ns()
        while waiting and now_ns() < moved_ns + REDO_PATIENCE_S * SECOND:
            if (command := find_command(machine, waiting[0])) and command.state not in AT_REST:
                yield None
                continue
            waiting.popleft()
            waiting += [each.operation_id for _, each in follow_ups_of(machine, command)] if command else []
            moved_ns = now_ns()
            yield []
        ended_ns = now_ns()
        while not self._relays().were_drained_since(ended_ns) and now_ns() < ended_ns + REDO_PATIENCE_S * SECOND:
            yield None

    def _redo(
        self, request: RedoEffects, among: Collection[str] | None = None
    ) -> _Repair[tuple[Redone, list[str], list[str]]]:
        """Returns the reply, and the ids of the commands that are redone and of those that are skipped."""
        machine, named, chosen, skipped = self._machine, set(request.ids), list[CommandRecord](), list[str]()
        for losses in self._open(request.resource, named):
            effects, replaced = [each for each in losses if each.lost is Lost.EFFECT], list[str]()
            for command in [self._command(each) for each in effects if among is None or each.operation_id in among]:
                is_unwanted = command.cancel_ns or command.operation_id in machine.losses.by_id[Lost.ROW]
                if command.state not in TRANSITIONS[Trigger.REDO]:
                    continue  # It is being redone already, or was cancelled meanwhile.
                if not named and self._is_replaced(origin_of(command) or command.operation_id):
                    replaced.append(command.operation_id)
                elif named or not (is_unwanted or has_newer_ending(machine, command)):
                    chosen.append(command)
                else:
                    skipped.append(command.operation_id)
            yield [Losses(Lost.EFFECT, request.resource, LossStatus.ACCEPTED, replaced)] if replaced else []
        chosen.sort(key=lambda command: command.lane_position)
        scheduled_lanes = machine.backlogs[request.resource].scheduled_lanes
        late = [each.operation_id for each in chosen if each.lane in scheduled_lanes]
        ids = [each.operation_id for each in chosen]
        for first in range(0, len(ids), NAMED_AT_ONCE):
            part, rows = ids[first : first + NAMED_AT_ONCE], machine.losses.by_id[Lost.ROW]
            # A command that the operator has named runs even if its row is lost, so that loss is accepted first.
            accepted = [
                Losses(Lost.ROW, rows[name].name, LossStatus.ACCEPTED, [name])
                for name in part
                if named and name in rows
            ]
            yield [*accepted, *(Redo(name, request.by, request.note, not named) for name in part)]
        # Count only the losses that are still open, because redoing a command settles those of its follow-ups.
        left = sum(machine.losses.status(Lost.EFFECT, name) is LossStatus.OPEN for name in skipped)
        return Redone(len(ids), ids[:LISTED_MAX], left, late[:LISTED_MAX]), ids, skipped

    def _open(self, name: str, ids: set[str] | None = None) -> Iterator[list[CommandLoss]]:
        """The open losses of a source or a resource, or of all, in pages. ``ids`` selects accepted ones too."""
        for losses, _ in self._machine.losses.pages(NAMED_AT_ONCE):
            own = (each for each in losses if name in ("", each.name))
            yield [each for each in own if (each.operation_id in ids if ids else each.status is LossStatus.OPEN)]

    def _continue(self, tenure: Leadership, call: PendingCall, repair: _Repair[None]) -> None:
        """Run the repair's next step. It goes on even after its call has timed out, for as long as this node leads."""

        def give_up() -> None:
            repair.close()
            call.fail(_unfinished())

        if tenure.authority.revoked:
            give_up()
            return
        try:
            entries = next(repair)
        except StopIteration:
            return
        loop, again = self._records.loop, call.contained(lambda: self._continue(tenure, call, repair))
        if entries:
            propose(loop, *entries, applied=again, failed=give_up)
        elif entries is None:
            loop.event_loop.call_later(PAUSE_S, again)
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


def _overdue() -> Busy:
    why = "the leader is still reading the databases, or redoing effects; nothing was changed"
    return Busy(why, next_step="it goes on meanwhile, so retry, or give a longer --timeout")


def _unfinished() -> OutcomeUnknown:
    return unknown("all of the change was committed", "run the command again")
