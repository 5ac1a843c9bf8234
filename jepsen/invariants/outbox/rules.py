"""Checks each outbox entry against the transition rules (docs/lifecycle.md).

The rules are deliberately implemented a second time here. Comparing replicas would not reveal a bug in the state
machine, because all replicas share it.
"""

from collections.abc import Iterable
from typing import NamedTuple

from ....base.token import FencingToken
from ....outbox.state.codec import (
    Abandon,
    Activation,
    Cancel,
    Command,
    Discard,
    Dispatch,
    Expiry,
    Losses,
    Many,
    Outcome,
    OutcomeRow,
    Redo,
    Redrive,
    Resolve,
    Retry,
    Uncertain,
    decode,
)
from ....outbox.state.command_state import CommandState
from ....outbox.state.loss_table import LossStatus, Lost
from ....outbox.state.operation_id import time_in_id_ns
from ....outbox.state.record import FINAL, CommandRecord
from ....outbox.state.transitions import AttemptVerdict, Ruling
from ....outbox.state.uncertainty import LOOKED_AHEAD
from ....raft.core.entry import Entry, EntryKind
from ..ledger import Ledger
from ..property import Replaying
from ..reference import Replay

_FREE = (CommandState.COMMITTED, CommandState.RETRY_WAIT)
_AFTER = {
    AttemptVerdict.FAILED: (CommandState.FAILED,),
    AttemptVerdict.REJECTED: (CommandState.FAILED,),
    AttemptVerdict.DEAD: (CommandState.DEAD,),
    AttemptVerdict.RETRY: (CommandState.RETRY_WAIT,),
    AttemptVerdict.NOT_ATTEMPTED: _FREE,
    AttemptVerdict.IN_DOUBT: (CommandState.IN_DOUBT,),
    AttemptVerdict.UNANSWERED: (CommandState.RETRY_WAIT,),
    AttemptVerdict.NO_RESPONSE: _FREE,
    AttemptVerdict.DROPPED: (CommandState.CANCELLED,),
}
_COUNTED = (
    AttemptVerdict.FAILED,
    AttemptVerdict.REJECTED,
    AttemptVerdict.DEAD,
    AttemptVerdict.RETRY,
    AttemptVerdict.UNANSWERED,
)
"""The verdicts that count towards the limit on failed attempts."""
_UNSURE = (AttemptVerdict.UNANSWERED, AttemptVerdict.NO_RESPONSE)
_SURE = (AttemptVerdict.REJECTED, AttemptVerdict.DROPPED)
"""The verdicts which also settle that no earlier attempt counts as applied."""
_AGAIN = (AttemptVerdict.RETRY, AttemptVerdict.NOT_ATTEMPTED, *_UNSURE)
"""Verdicts that lead to another attempt unless the command is cancelled."""


class RuleState(NamedTuple):
    """A command's state between two entries."""

    state: CommandState
    attempt: int
    failures: int
    lost: int
    token: FencingToken | None
    result: bytes
    place: int
    maybe_applied: bool = False
    unwanted: bool = False
    """Cancellation was requested."""

    def requeued(self, entry: Entry) -> RuleState:
        return self._replace(
            state=CommandState.COMMITTED, failures=0, lost=0, place=entry.index, maybe_applied=False, unwanted=False
        )

    def all_attempts_settled(self, entry: Entry, *, fenced: bool) -> bool:
        """Whether it is certain that no attempt so far has applied the command or still can. At a fenced resource, an
        outcome from the current leader is enough, because the fence stops the unanswered attempts of earlier leaders.
        """
        if not fenced:
            return not self.maybe_applied  # Only a query or an operator clears this after a lost attempt.
        settled = self.token is not None and self.token.term == entry.term
        return not self.maybe_applied and (settled or not self.lost)


def command_state(operation: CommandRecord) -> RuleState:
    return RuleState(
        operation.state,
        operation.attempt,
        operation.failures,
        operation.lost_attempts,
        operation.token,
        operation.result,
        operation.lane_position,
        operation.maybe_applied,
        operation.cancel_ns > 0,
    )


class OutboxRules(Replaying):
    name = "outbox"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._unfinished: dict[str, list[CommandRecord]] = {}
        """By resource, at the point of the entry that the check has reached. One entry can cancel many commands."""

    def _apply(self, replay: Replay, entry: Entry) -> None:
        made = decode(entry.data) if entry.kind == EntryKind.OUTBOX else None
        touched = {each.index: (each, command_state(each)) for each in _touched(replay, made)}
        highest = _active_token(replay, getattr(made, "resource", ""))
        previous = replay.machine.tokens.get(getattr(made, "resource", ""))
        forgotten = replay.machine.forgotten
        revived = isinstance(made, Redrive) and any(_may_be_sent_again(each, replay) for each, _ in touched.values())
        unwanted = any(was.unwanted for _, was in touched.values())
        refused = isinstance(made, Redrive) and (
            _is_outdated(made.operation_id, replay)
            or (made.unless_cancelled and unwanted)
            or any(_was_never_accepted(each) for each, _ in touched.values())
        )
        due = {index: each.next_try_ns for index, (each, _) in touched.items()}
        repaired = {index for index, (each, _) in touched.items() if _is_repaired_by(made, each, replay)}
        self._unfinished = _unfinished(replay, touched) if isinstance(made, Cancel | Many | Abandon) else {}
        replay.applier.apply([entry])
        if replay.machine.forgotten != forgotten:
            self._forgotten(entry, replay)
        if isinstance(made, Redrive):
            self._redriven(entry, made, touched, replay, revived=revived, refused=refused)
        elif isinstance(made, Dispatch):
            self._dispatched(entry, made, touched, highest)
        elif isinstance(made, Outcome):
            self._ended(entry, made, touched, highest, replay)
        elif isinstance(made, Activation):
            self._activated(entry, made, touched, previous, replay)
        elif isinstance(made, Command):
            self._submitted(entry, made, touched, replay)
        elif isinstance(made, Retry):
            self._retried(entry, made, touched, due)
        elif isinstance(made, Redo | Abandon):
            self._repaired(entry, made, touched, repaired, replay)
        elif isinstance(made, Many):
            for name in made.ids:
                own = {index: each for index, each in touched.items() if each[0].operation_id == name}
                self._operator_request(entry, made.request._replace(operation_id=name), own, replay)
        elif touched:
            self._operator_request(entry, made, touched, replay)

    # -- the rules ----------------------------------------------------------------------------------

    def _submitted(self, entry: Entry, made: Command, touched: Touched, replay: Replay) -> None:
        operation = replay.machine.commands.get(made.operation_id)
        if operation is None:
            if not touched and 0 < time_in_id_ns(made.operation_id) <= replay.machine.forgotten_ids_ns:
                return
            # The ledger lacks the submissions that came before a restore.
            may_be_old = self.ledger.first_index[made.operation_id] < entry.index or self.ledger.incarnation > 1
            if not touched and may_be_old and replay.machine.forgotten_ids.get(made.operation_id) is not None:
                return
            raise self.broken(f"{_text(entry)} submits {made.operation_id!r}, which is not known and not too old")
        for known, was in touched.values():
            self._expect(entry, known, was, was)
            if known.index != operation.index:
                raise self.broken(f"{_text(entry)} submits {made.operation_id!r} once more, and it is {operation}")
        new = RuleState(CommandState.COMMITTED, 0, 0, 0, None, b"", entry.index)
        if not touched and (operation.index, command_state(operation)) != (entry.index, new):
            raise self.broken(f"{_text(entry)} submits {made.operation_id!r}, which is {operation}")

    def _dispatched(self, entry: Entry, made: Dispatch, touched: Touched, highest: FencingToken) -> None:
        current = _is_current(entry, made.token, highest)
        for index, attempt in made.rows:
            if index in touched:
                operation, was = touched[index]
                due = entry.time_ns >= operation.not_before_ns
                starts = due and not _is_over(entry, operation)
                starts = starts and current and was.state in _FREE and attempt == was.attempt + 1
                then = was._replace(state=CommandState.DISPATCHED, attempt=attempt, token=made.token)
                self._expect(entry, operation, was, then if starts else was)

    def _ended(self, entry: Entry, made: Outcome, touched: Touched, highest: FencingToken, replay: Replay) -> None:
        current = _is_current(entry, made.token, highest)
        for row in made.rows:
            if row.index not in touched:
                continue
            operation, was = touched[row.index]
            if was.state in FINAL:
                self._expect(entry, operation, was, was)
            elif row.verdict == AttemptVerdict.SUCCEEDED:
                self._succeeded(entry, operation, was, row, made.token)
            else:
                named = was.state is CommandState.DISPATCHED and (row.attempt, made.token) == (was.attempt, was.token)
                self._failed(entry, operation, was, row, replay, counts=current and named)
            touched[row.index] = (operation, command_state(operation))

    def _succeeded(
        self, entry: Entry, operation: CommandRecord, was: RuleState, row: OutcomeRow, token: FencingToken
    ) -> None:
        """Check an entry that reports a success.

        A success is recorded whichever leader reports it, and however late.
        """
        higher = token if was.token is None else max(token, was.token)
        then = was._replace(
            state=CommandState.SUCCEEDED, attempt=max(was.attempt, row.attempt), token=higher, result=row.result
        )
        self._expect(entry, operation, was, then)

    def _failed(
        self, entry: Entry, operation: CommandRecord, was: RuleState, row: OutcomeRow, replay: Replay, *, counts: bool
    ) -> None:
        """Check an entry that reports a failed attempt. The state machine must record the failure only if it comes from
        the active leader and concerns the current attempt.
        """
        verdict = AttemptVerdict(row.verdict)
        was_unsure = was.maybe_applied or (counts and verdict in _UNSURE)
        was_unsure = was_unsure and not (counts and verdict in _SURE)
        allowed_states: tuple[CommandState, ...] = _AFTER[verdict]
        fenced = _is_fenced(replay, operation)
        heard = was._replace(maybe_applied=was_unsure).all_attempts_settled(entry, fenced=fenced)
        if was.unwanted and verdict in _AGAIN and heard:
            allowed_states = (CommandState.CANCELLED,)
        elif was.unwanted and verdict in _AGAIN:
            allowed_states = (CommandState.IN_DOUBT,)
        after = operation.state if counts and operation.state in allowed_states else None
        if counts and after is None:
            allowed = " or ".join(allowed_states)
            raise self.broken(f"{_text(entry)} says {verdict.name}: {_told(operation, was)}, and not {allowed}")
        failures = was.failures + (counts and verdict in _COUNTED)
        unwanted = was.unwanted or (counts and verdict is AttemptVerdict.DROPPED)
        then = was._replace(state=after or was.state, failures=failures, maybe_applied=was_unsure, unwanted=unwanted)
        self._expect(entry, operation, was, then)

    def _activated(
        self, entry: Entry, made: Activation, touched: Touched, previous: Activation | None, replay: Replay
    ) -> None:
        highest = FencingToken(0, 0) if previous is None else previous.token
        current = _is_current(entry, made.token, highest)
        # The guarantee under which the attempt was made counts as well as the new one.
        guarantees = {made.guarantee, previous.guarantee} if previous else {made.guarantee}
        for operation, was in touched.values():
            left = was.state is CommandState.DISPATCHED and was.token is not None and was.token < made.token
            doubtful = "naked" in guarantees or was.unwanted
            after = CommandState.IN_DOUBT if doubtful else CommandState.COMMITTED
            then = was._replace(
                state=after, lost=was.lost + 1, maybe_applied=was.maybe_applied or guarantees != {"fenced"}
            )
            self._expect(entry, operation, was, then if current and left else was)
        stands = _active_token(replay, made.resource)
        if stands != (made.token if current else highest):
            raise self.broken(f"{_text(entry)} activates {made.token} at {made.resource}, and {stands} is active there")

    def _retried(self, entry: Entry, made: Retry, touched: Touched, due: dict[int, int]) -> None:
        """Check an operator's retry request. The request must end the backoff that follows the attempt it names, and
        change nothing else.
        """
        for index, (operation, was) in touched.items():
            self._expect(entry, operation, was, was)
            named = was.state is CommandState.RETRY_WAIT and was.attempt == made.attempt
            expected = min(due[index], entry.time_ns) if named else due[index]
            if operation.next_try_ns != expected:
                raise self.broken(
                    f"{_text(entry)}: {_told(operation, was)}, due at {operation.next_try_ns}, not {expected}"
                )

    def _redriven(
        self, entry: Entry, made: Redrive, touched: Touched, replay: Replay, *, revived: bool, refused: bool
    ) -> None:
        for known, was in touched.values():
            # Reading a command from the archive gives a copy, which may be out of date. Look up the command's current
            # record.
            operation = replay.machine.commands.get(known.operation_id) or known
            allowed = not refused and (revived or was.state is CommandState.DEAD)
            then = was.requeued(entry)
            if made.in_place and was.state is CommandState.DEAD:
                then = then._replace(place=was.place)
            self._expect(entry, operation, was, then if allowed else was)

    def _repaired(self, entry: Entry, made: Redo | Abandon, touched: Touched, lost: set[int], replay: Replay) -> None:
        """A redo requeues a command whose effect is lost. An abandonment cancels those whose rows are lost."""
        for index, (known, was) in touched.items():
            operation, then = replay.machine.commands.get(known.operation_id) or known, was
            if isinstance(made, Redo):  # A command with a lost effect is failed only if an earlier redo has failed.
                then = was.requeued(entry)._replace(result=b"") if was.state in ("succeeded", "failed") else was
            elif _is_current(entry, made.token, _active_token(replay, made.resource)):
                then = self._cancelled(replay, entry, Cancel(known.operation_id, made.token, False, ""), operation, was)
            self._expect(entry, operation, was, then if index in lost else was)

    def _cancelled(
        self, replay: Replay, entry: Entry, made: Cancel, command: CommandRecord, was: RuleState
    ) -> RuleState:
        unfinished = self._unfinished[command.resource]
        then = _after_cancel(replay, entry, made, command, was, is_behind=_is_behind_scheduled(unfinished, command))
        if then.state is CommandState.CANCELLED:
            unfinished[:] = [each for each in unfinished if each.index != command.index]
        return then

    def _operator_request(self, entry: Entry, made: object, touched: Touched, replay: Replay) -> None:
        """Check an entry that cancels, discards, resolves or expires commands. Also checks the entry that flags
        commands as possibly applied after a restore.
        """
        for operation, was in touched.values():
            token = getattr(made, "token", None)
            current = token is None or _is_current(entry, token, _active_token(replay, operation.resource))
            then = was
            if isinstance(made, Cancel) and current:
                operation = replay.machine.commands.get(made.operation_id) or operation  # The archive gives copies.
                then = self._cancelled(replay, entry, made, operation, was)
                if was.state in ("succeeded", "failed"):
                    then = was._replace(unwanted=True)
            elif isinstance(made, Discard) and was.state is CommandState.DEAD:
                then = was._replace(state=CommandState.FAILED)
            elif isinstance(made, Resolve) and current and _is_open_to(made, was):
                then = _after_resolve(made, was, over=_is_over(entry, operation))
            elif isinstance(made, Expiry) and current and was.state in _FREE and _is_over(entry, operation):
                fenced = _is_fenced(replay, operation)
                heard = was.all_attempts_settled(entry, fenced=fenced)
                then = was._replace(state=CommandState.DEAD if heard else CommandState.IN_DOUBT)
            elif isinstance(made, Uncertain) and current and was.state in (*_FREE, CommandState.DEAD):
                doubtful = made.in_doubt and was.state in _FREE
                then = was._replace(state=CommandState.IN_DOUBT if doubtful else was.state, maybe_applied=True)
            self._expect(entry, operation, was, then)

    def _forgotten(self, entry: Entry, replay: Replay) -> None:
        """Only finished commands are forgotten, and only under a retention policy."""
        machine = replay.machine
        if not any(machine.retention):
            raise self.broken(f"{_text(entry)} forgets operations without a retention policy")
        for tables in (machine.pending, machine.dead):
            for table in tables.values():
                for operation in table.values():
                    if machine.commands.get(operation.operation_id) is not operation:
                        raise self.broken(
                            f"{_text(entry)} forgets {operation.operation_id!r}, which is {operation.state}"
                        )

    def _expect(self, entry: Entry, operation: CommandRecord, was: RuleState, then: RuleState) -> None:
        if command_state(operation) != then:
            raise self.broken(f"{_text(entry)}: {_told(operation, was)}, and should be {then}")


Touched = dict[int, tuple[CommandRecord, RuleState]]
"""The commands that an entry refers to, with their previous state, by index."""


def _active_token(replay: Replay, resource: str) -> FencingToken:
    active = replay.machine.tokens.get(resource)
    return FencingToken(0, 0) if active is None else active.token


def _is_fenced(replay: Replay, operation: CommandRecord) -> bool:
    active = replay.machine.tokens.get(operation.resource)
    return active is not None and active.guarantee == "fenced"


def _may_be_sent_again(operation: CommandRecord, replay: Replay) -> bool:
    """Whether a failed command may be redriven. No operator may have discarded it, and the failure must not come from
    the resource's ledger, which would give the same answer again.
    """
    if operation.state is not CommandState.FAILED:
        return False
    recorded = any(each in operation.error for each in ("stored answer", "OPERATION_ID_REUSED", "LANE_SUPERSEDED"))
    discarded = operation.history[-1].note.startswith("discarded")
    return not (recorded or discarded)


def _was_never_accepted(operation: CommandRecord) -> bool:
    """Whether a state machine's command has been a dead letter since the entry that created it."""
    return any(row.index == operation.index and row.state is CommandState.DEAD for row in operation.history)


def _is_outdated(operation_id: str, replay: Replay) -> bool:
    """Whether this is a follow-up, and that of a newer ending has entered the lane without certainly having failed."""
    machine = replay.machine
    newer_id = machine.newer_endings.get(operation_id)
    if newer_id is None or newer_id in machine.index_queue:
        return False
    newer = machine.commands.get(newer_id)
    failed = newer is not None and newer.state in ("dead", "failed", "cancelled") and not newer.maybe_applied
    return not failed or _is_outdated(newer_id, replay)


def _is_repaired_by(made: object, operation: CommandRecord, replay: Replay) -> bool:
    losses, name = replay.machine.losses, operation.operation_id
    if isinstance(made, Redo):
        if made.unless_cancelled and operation.cancel_ns:
            return False
        return losses.status(Lost.EFFECT, name) in (LossStatus.OPEN, LossStatus.ACCEPTED)
    return isinstance(made, Abandon) and losses.status(Lost.ROW, name) is LossStatus.OPEN


def _is_over(entry: Entry, operation: CommandRecord) -> bool:
    return 0 < operation.deadline_ns <= entry.time_ns


def _after_cancel(
    replay: Replay, entry: Entry, made: Cancel, operation: CommandRecord, was: RuleState, *, is_behind: bool
) -> RuleState:
    """The expected state after a cancel request. The command is cancelled only if it is certain that no attempt has
    applied it or still can.
    """
    cancelled, unwanted = was._replace(state=CommandState.CANCELLED, unwanted=True), was._replace(unwanted=True)
    doubtful = unwanted._replace(state=CommandState.IN_DOUBT)
    if was.state is CommandState.DISPATCHED:
        return doubtful if was.token != made.token else unwanted
    if was.state in ("in-doubt", "dead") or _may_be_sent_again(operation, replay):
        return unwanted
    if was.state not in _FREE and replay.machine.losses.status(Lost.EFFECT, made.operation_id) is LossStatus.OPEN:
        return unwanted
    if was.state not in _FREE:
        return was
    if made.absent:
        return cancelled._replace(maybe_applied=False)
    fenced = _is_fenced(replay, operation)
    heard = was.all_attempts_settled(entry, fenced=fenced)
    if not fenced:
        # The product also handles a resource that used to be fenced. That case is omitted here, because a simulated
        # resource never changes its guarantee.
        return cancelled if heard else doubtful
    timed = operation.not_before_ns > 0 or operation.deadline_ns > 0
    of_this_leader = operation.term == entry.term or (was.token is not None and was.token.term == entry.term)
    # No leader can have executed the command if none has activated the resource in the command's term or later.
    since = was.token.term if was.token else operation.term
    inactive = _active_token(replay, operation.resource).term < since
    behind = not was.attempt and is_behind
    return cancelled if heard and (timed or of_this_leader or inactive or behind) else doubtful


def _unfinished(replay: Replay, touched: Touched) -> dict[str, list[CommandRecord]]:
    resources = {each.resource for each, _ in touched.values()}
    return {name: list(replay.machine.pending.get(name, {}).values()) for name in resources}


def _is_behind_scheduled(unfinished: list[CommandRecord], operation: CommandRecord) -> bool:
    """Whether a scheduled command that was never dispatched comes earlier in the lane."""
    first = unfinished[:LOOKED_AHEAD]
    ahead = [each for each in first if each.lane == operation.lane and each.lane_position < operation.lane_position]
    return bool(operation.lane) and any(each.not_before_ns > each.submitted_ns and not each.attempt for each in ahead)


def _is_open_to(made: Resolve, was: RuleState) -> bool:
    """Whether this resolution is allowed in the command's state. A dead letter can only be resolved as applied, because
    it already counts as not applied.
    """
    mistaken = was.state is CommandState.DEAD and made.finding == Ruling.DONE
    return mistaken or was.state is CommandState.IN_DOUBT


def _after_resolve(made: Resolve, was: RuleState, *, over: bool) -> RuleState:
    if made.token is not None and made.attempt != was.attempt:
        return was
    if made.finding == Ruling.DONE:
        return was._replace(state=CommandState.SUCCEEDED, result=made.result, maybe_applied=False)
    if made.finding == Ruling.NOT_DONE:
        return was._replace(state=CommandState.DEAD, maybe_applied=False)
    if was.unwanted:
        return was._replace(state=CommandState.CANCELLED, maybe_applied=False)
    return was._replace(state=CommandState.DEAD if over else CommandState.RETRY_WAIT, maybe_applied=False)


def _touched(replay: Replay, made: object) -> Iterable[CommandRecord]:
    machine = replay.machine
    if isinstance(made, Command | Cancel | Retry | Redrive | Redo | Resolve | Discard):
        known = machine.commands.get(made.operation_id)
        return [] if known is None else [known]
    if isinstance(made, Dispatch | Outcome | Expiry | Uncertain):
        indexes = made.indexes if isinstance(made, Expiry | Uncertain) else [row.index for row in made.rows]
        named = [machine.by_index.get(index) for index in indexes]
        return [each for each in named if each is not None and each.resource == made.resource]
    if isinstance(made, Losses | Abandon | Many):
        return [each for each in map(machine.commands.get, made.ids) if each is not None]
    if isinstance(made, Activation):
        return list(machine.pending.get(made.resource, {}).values())
    return []


def _is_current(entry: Entry, token: FencingToken, highest: FencingToken) -> bool:
    """Whether the token belongs to the entry's term, and no later leader has been activated at the resource."""
    return token.term == entry.term and token >= highest


def _text(entry: Entry) -> str:
    return f"entry {entry.index} of term {entry.term}"


def _told(operation: CommandRecord, was: RuleState) -> str:
    return f"{operation.operation_id!r} (index {operation.index}) was {was} and is {command_state(operation)}"
