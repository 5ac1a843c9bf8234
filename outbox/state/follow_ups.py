"""Follow-up commands: one for each ending of a command whose effect has ``on_end`` (docs/lifecycle.md).

A follow-up is created by the entry that ends its command. It cannot take that entry's index, because one entry ends
many commands, and everything from the archive to the resources' ledgers needs one index per command. So it waits in a
replicated queue until a leader appends an ``Enqueue`` entry, which gives its index to the oldest follow-up in the
queue. Such an entry is harmless if it is lost, late or repeated.

Ids, lanes and payloads are replicated state: a change to any of them needs a new feature level.
"""

import hashlib
from collections.abc import Iterator
from itertools import islice

import msgspec
from msgspec.structs import replace

from ...base.levels import IN_LANE_LEVEL, LINKED_FOLLOW_UPS_LEVEL, OMITTED_REQUEST_LEVEL, OMITTED_RESULT_LEVEL
from ...base.values import InvalidValue, parse
from ...raft.core.entry import Entry
from .bookkeeping import HISTORY_ROWS_MAX, drop_loss, put_loss
from .causes import Cause
from .codec import LANE_BYTES_MAX, OMITTED_RESULT, PAYLOAD_BYTES_MAX, Definitions, Enqueue, Enqueued, digest_fields
from .command_state import CommandState
from .enqueued import record_of
from .follow_up_ids import follow_up_id_of, is_stable_id, new_follow_up_id
from .lifecycle import SubmitResult
from .loss_table import LossStatus, Lost
from .lost_endings import end_as_before
from .on_end import FOLLOW_UP_PREFIX, OnEndInLane, by_effect, is_follow_up_id
from .record import AT_REST, TERMINAL, CommandRecord, HistoryRow, attach_metadata
from .state import FollowUp, OutboxState
from .state_digest import command_hash_sum, follow_up_hash, sum_of

_LAST_ENDINGS = (CommandState.SUCCEEDED, CommandState.CANCELLED)
"""The states after which a command has no further follow-up, unless its lost effect is redone."""
_UNDELIVERED = (CommandState.DEAD, CommandState.FAILED, CommandState.CANCELLED)
_WAITING = (CommandState.COMMITTED, CommandState.RETRY_WAIT)
_RESUMED = "\n"
"""In ``newer_endings``, this prefix and a command's id lead to its previous follow-up. No id has a line break."""
_AWAITS = 2 * _RESUMED
"""This prefix and a follow-up's id lead to an older follow-up of the same command that has no lane."""


class _Origin(msgspec.Struct):
    command_id: str


def apply_definitions(state: OutboxState, entry: Entry, definitions: Definitions) -> None:
    state.on_end = by_effect(*definitions.on_end, *definitions.in_lane)
    if state.incarnation != definitions.incarnation:
        state.incarnations.append((entry.index, definitions.incarnation))


def create_follow_ups(state: OutboxState, entry: Entry, changed: list[CommandRecord]) -> None:
    """Create a follow-up for each of the ``changed`` commands that has just entered a state listed in
    its ``on_end``.
    """
    for command in dict.fromkeys(changed):
        if state.losses.by_number:
            _settle_redo(state, command)
            if _is_abandoned(state, command):
                continue
        resumed = command.state in _WAITING and command.rows[-2].state in AT_REST
        if resumed and state.level >= LINKED_FOLLOW_UPS_LEVEL and (previous := _previous_follow_up(state, command)):
            # The command runs again, and its attempts may push the ending out of its history.
            state.newer_endings[_RESUMED + command.operation_id] = previous
        on_end = state.on_end.get((command.resource, command.effect))
        if on_end is None or command.state not in on_end.states:
            continue
        if command.error and Cause.DROPPED in command.causes and is_stable_id(command.operation_id):
            continue
        if command.rows[-2].state == command.state:
            # The state has not changed. This happens, for example, when a dead letter is marked as possibly applied.
            continue
        follow_up_id, lane = new_follow_up_id(state, command, on_end.resource), _lane_of(command)
        previous = (
            _link_to_earlier_ending(state, command, follow_up_id)
            if lane and state.level >= LINKED_FOLLOW_UPS_LEVEL
            else ""
        )
        if previous and state.level >= IN_LANE_LEVEL:
            # The endings of one command must stay in order, even if ``on_end_in_lane`` has changed between them.
            earlier_lane = (state.index_queue.get(previous) or state.commands[previous]).lane
            lane = earlier_lane or lane
            if awaited := state.newer_endings.get(_AWAITS + previous) if earlier_lane else previous:
                state.newer_endings[_AWAITS + follow_up_id] = awaited
        elif command.lane and isinstance(on_end, OnEndInLane):
            lane = _shared_lane(command)
        follow_up = _report(command, follow_up_id, on_end.resource, on_end.effect, lane, entry.term)
        state.index_queue[follow_up.id] = follow_up
        state.hash_sum = sum_of(state.hash_sum + follow_up_hash(follow_up))
        if (loss := state.losses.by_id[Lost.ROW].get(command.operation_id)) and loss.status is LossStatus.OPEN:
            put_loss(state, replace(loss, number=state.losses.next_number, operation_id=follow_up.id))


def _settle_redo(state: OutboxState, command: CommandRecord) -> None:
    loss = state.losses.by_id[Lost.EFFECT].get(command.operation_id)
    if loss and command.state is CommandState.FAILED:  # Nothing else would tell the operator of a failed command.
        put_loss(state, replace(loss, status=LossStatus.OPEN))
    elif loss and command.state is CommandState.SUCCEEDED:
        drop_loss(state, loss)


def _is_abandoned(state: OutboxState, command: CommandRecord) -> bool:
    """Such a command gets no follow-up. It would carry a request from a lost transaction, whose numbers may since have
    been given to somebody else.
    """
    is_cancelled = command.state in AT_REST and bool(command.cancel_ns)
    return is_cancelled and state.losses.status(Lost.ROW, command.operation_id) is LossStatus.ABANDONED


def _report(
    command: CommandRecord, follow_up_id: str = "", resource: str = "", effect: str = "", lane: str = "", term: int = 0
) -> FollowUp:
    """The follow-up for the command's latest ending."""
    return FollowUp(
        id=follow_up_id,
        resource=resource,
        effect=effect,
        lane=lane,
        term=term,
        time_ns=command.rows[-1].time_ns,
        command_id=command.operation_id,
        command_resource=command.resource,
        command_effect=command.effect,
        state=command.state,
        result=command.result,
        error=command.error,
        request=command.payload,
        metadata=dict(sorted(command.metadata.items())),
    )


def _link_to_earlier_ending(state: OutboxState, command: CommandRecord, follow_up_id: str) -> str:
    """Record that this follow-up comes after the command's previous one. Returns the id of that one, or else empty.

    The command's history shows that too, but the command may be forgotten long before a dead follow-up is redriven.
    """
    links = state.newer_endings
    # Check two old links for each new one, so that the links of delivered follow-ups cannot pile up.
    for older_id in list(islice(links, 2)):
        newer_id = links.pop(older_id)
        if _may_yet_be_delivered(state, newer_id if older_id.startswith(_RESUMED) else older_id):
            links[older_id] = newer_id
    if previous := _previous_follow_up(state, command):
        links.setdefault(previous, follow_up_id)
    return previous


def _previous_follow_up(state: OutboxState, command: CommandRecord) -> str:
    """The id of the command's latest follow-up that may yet be delivered, or else empty. Uses up the noted id."""
    earlier = [follow_up_id_of(state, command, row) for row in reversed(command.rows[:-1]) if row.state in AT_REST]
    if noted := state.newer_endings.pop(_RESUMED + command.operation_id, ""):
        earlier.append(noted)
    return next((each for each in earlier if _may_yet_be_delivered(state, each)), "")


def _may_yet_be_delivered(state: OutboxState, follow_up_id: str) -> bool:
    known = state.commands.get(follow_up_id)
    return follow_up_id in state.index_queue or (known is not None and known.state is not CommandState.SUCCEEDED)


def awaited_ending(state: OutboxState, command: CommandRecord) -> str:
    """The id of an unfinished follow-up that this one must wait for, although they share no lane; else empty.

    The follow-up of a first success has no lane, but its command can end again after a redo.
    """
    older = state.commands.get(state.newer_endings.get(_AWAITS + command.operation_id, ""))
    return older.operation_id if older is not None and older.state not in TERMINAL else ""


def overtaken_by(state: OutboxState, command: CommandRecord) -> str:
    """The id of a newer ending's follow-up that would reach the target first if this one were redriven; else empty.

    A redriven command goes to the end of its lane. So the order holds only if no newer follow-up is in the lane or has
    been delivered.
    """
    newer_id = command.operation_id
    while (newer_id := state.newer_endings.get(newer_id, "")) and newer_id not in state.index_queue:
        newer = state.commands.get(newer_id)
        if newer is None or newer.state not in _UNDELIVERED or newer.maybe_applied:
            return newer_id
    return ""


def has_newer_ending(state: OutboxState, command: CommandRecord) -> bool:
    """Whether this is a follow-up whose target has, or will get, a newer ending of the same command."""
    if (origin := state.commands.get(origin_of(command) or "")) is None:
        return False
    on_end = state.on_end.get((origin.resource, origin.effect))
    is_lost = state.losses.status(Lost.EFFECT, origin.operation_id) in (LossStatus.OPEN, LossStatus.REDOING)
    if is_lost and on_end and CommandState.SUCCEEDED in on_end.states:
        return True  # The redone command gets a new follow-up, which comes after its effect and has its new result.
    return any(
        not 0 < each.index <= command.index
        and each.state not in _UNDELIVERED
        and state.losses.status(Lost.EFFECT, each.operation_id) is not LossStatus.OPEN
        for _, each in follow_ups_of(state, origin)
    )


def enqueue_entry(follow_up: FollowUp) -> Enqueue:
    """The entry that gives the follow-up its index. Building it parses the request and the result."""
    return Enqueue(follow_up.id, _is_json(follow_up.request), _is_json(follow_up.result))


def apply_enqueue(state: OutboxState, entry: Entry, enqueue: Enqueue) -> SubmitResult | list[CommandRecord] | None:
    follow_up = next((each for each in state.index_queue.values() if isinstance(each, FollowUp)), None)
    if follow_up is None or enqueue.follow_up_id not in ("", follow_up.id):
        return None
    del state.index_queue[follow_up.id]
    command = _command_of(state, follow_up, enqueue if enqueue.follow_up_id else enqueue_entry(follow_up), entry.index)
    while command.operation_id in state.commands:
        # The id is taken. Clients may no longer submit ids in the form of a follow-up's, but earlier versions allowed
        # it.
        command.operation_id += "+"
    state.hash_sum = sum_of(state.hash_sum - follow_up_hash(follow_up) + command_hash_sum(command))
    state.place_record(command)
    return [command] if end_as_before(state, entry, command) else SubmitResult(command, False, False)


def _command_of(state: OutboxState, follow_up: FollowUp, enqueue: Enqueue, index: int = 0) -> CommandRecord:
    """Build the command for a follow-up. Its index is 0 while the follow-up still waits for a log index.

    The command gets the term and time at which the original command ended. So if a backup holds a waiting follow-up,
    the restored cluster sees that the command is old, and that the earlier incarnation may have executed it.
    """
    fields = follow_up.resource, follow_up.effect, follow_up.lane, _payload_of(follow_up, enqueue, state.level)
    command = CommandRecord(
        follow_up.id,
        *fields,
        digest_fields(*fields),
        index,
        follow_up.term,
        follow_up.time_ns,
        rows=[HistoryRow(index, follow_up.time_ns, CommandState.COMMITTED, 0, None, "")],
        lane_position=index,
    )
    return attach_metadata(command, follow_up.metadata)


def find_command(state: OutboxState, operation_id: str) -> CommandRecord | None:
    """The command with this id, for display. It may still wait for its index."""
    follow_up = state.index_queue.get(operation_id)
    if follow_up is None:
        return state.commands.get(operation_id)
    if isinstance(follow_up, Enqueued):
        return state.commands.get(operation_id) or record_of(follow_up)
    return _command_of(state, follow_up, enqueue_entry(follow_up))


def follow_ups_of(state: OutboxState, command: CommandRecord) -> Iterator[tuple[HistoryRow, CommandRecord]]:
    """Yield the command's remembered follow-ups, each preceded by the history row of the state that it reports."""
    for row in command.rows if state.incarnations else ():
        if row.state in AT_REST and (found := find_command(state, follow_up_id_of(state, command, row))):
            yield row, found


def origin_of(command: CommandRecord) -> str | None:
    """If the command is a follow-up, the id of the original command that it reports on; otherwise None."""
    if not is_follow_up_id(command.operation_id):
        return None
    try:
        return msgspec.json.decode(command.payload, type=_Origin).command_id
    except msgspec.DecodeError, UnicodeError, RecursionError:
        return None  # This is not a follow-up. Earlier versions let clients submit ids of the same form.


def _lane_of(command: CommandRecord) -> str:
    """The lane for a command's follow-ups, so that several follow-ups of one command are delivered in order.

    Resources store a row for each lane. To save that row, no lane is used if the command can have only one follow-up.
    """
    earlier = command.rows[:-1]
    ended_before = len(command.rows) >= HISTORY_ROWS_MAX or any(row.state in AT_REST for row in earlier)
    return FOLLOW_UP_PREFIX + command.operation_id if ended_before or command.state not in _LAST_ENDINGS else ""


def _shared_lane(command: CommandRecord) -> str:
    """The lane for the follow-ups of all commands in this command's lane. A name that is too long is hashed."""
    name = f"{FOLLOW_UP_PREFIX}{command.resource}:{command.lane}"
    if len(name.encode()) <= LANE_BYTES_MAX:
        return name
    return FOLLOW_UP_PREFIX + hashlib.blake2b(name.encode(), digest_size=16).hexdigest()


def payload_for(state: OutboxState, command: CommandRecord) -> bytes:
    """The payload that reports the command's latest ending."""
    follow_up = _report(command)
    return _payload_of(follow_up, enqueue_entry(follow_up), state.level)


def _payload_of(follow_up: FollowUp, enqueue: Enqueue, level: int) -> bytes:
    """The follow-up's JSON payload.

    If the payload would be too large, the request or the result or both are set to null, and named in ``omitted``.
    From feature level 5, that also names a result which the command itself could not keep, and from level 6 such a
    request.
    """
    request = _embedded(follow_up.request, is_json=enqueue.request_is_json)
    result = _embedded(follow_up.result, is_json=enqueue.result_is_json)
    for omitted in ((), ("request",), ("result",), ("request", "result")):
        if follow_up.result == OMITTED_RESULT and level >= OMITTED_RESULT_LEVEL and "result" not in omitted:
            continue
        if follow_up.request == OMITTED_RESULT and level >= OMITTED_REQUEST_LEVEL and "request" not in omitted:
            continue
        fields = {
            "command_id": follow_up.command_id,
            "effect": follow_up.command_effect,
            "error": follow_up.error or None,
            **({"omitted": omitted} if omitted else {}),
            "request": None if "request" in omitted else request,
            "resource": follow_up.command_resource,
            "result": None if "result" in omitted else result,
            "state": follow_up.state,
        }
        payload = msgspec.json.encode(fields)
        if len(payload) <= PAYLOAD_BYTES_MAX:
            break
    return payload


def _embedded(data: bytes, *, is_json: bool) -> msgspec.Raw | str | None:
    return msgspec.Raw(data) if is_json else data.decode("utf-8", "backslashreplace") or None


def _is_json(data: bytes) -> bool:
    """Whether ``data`` can be embedded unchanged. It is parsed inside brackets, because the payload nests it too."""
    try:
        return len(parse(b"[%b]" % data)) == 1
    except InvalidValue:
        return False
