"""Follow-up commands: one for each ending of a command whose effect has ``on_end`` (docs/follow-ups.md).

A follow-up is created by the entry that ends its command. It cannot take that entry's index, because one entry ends
many commands, and everything from the archive to the resources' ledgers needs one index per command. So it waits in a
replicated queue until a leader appends an ``Enqueue`` entry, which gives its index to the oldest follow-up in the
queue. Such an entry names nothing, so it is harmless if it is lost, late or repeated.

Ids, lanes and payloads are replicated state: a change to any of them needs a new feature level.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator

import msgspec

from ..core.command_state import CommandState
from ..core.entry import Entry
from ..core.on_end import FOLLOW_UP_PREFIX, is_follow_up_id
from ..values import InvalidValue, parse
from .bookkeeping import HISTORY_ROWS_MAX
from .codec import PAYLOAD_BYTES_MAX, Definitions, Enqueue, digest_fields
from .lifecycle import SubmitResult
from .record import AT_REST, CommandRecord, HistoryRow, attach_metadata
from .state import FollowUp, OutboxState
from .state_digest import command_hash_sum, follow_up_hash, sum_of

_LAST_ENDINGS = (CommandState.SUCCEEDED, CommandState.CANCELLED)
"""No other ending can follow these."""


class _Origin(msgspec.Struct):
    command_id: str


def apply_definitions(state: OutboxState, entry: Entry, definitions: Definitions) -> None:
    state.on_end = {(resource, effect): on_end for resource, effect, on_end in definitions.on_end}
    if state.incarnation != definitions.incarnation:
        state.incarnations.append((entry.index, definitions.incarnation))


def create_follow_ups(state: OutboxState, entry: Entry, changed: list[CommandRecord]) -> None:
    """Called with the commands that an entry has changed."""
    for command in dict.fromkeys(changed):
        on_end = state.on_end.get((command.resource, command.effect))
        if on_end is None or command.state not in on_end.states:
            continue
        if command.rows[-2].state == command.state:
            continue  # For example a dead letter that was marked as uncertain.
        follow_up = FollowUp(
            id=_id_of(state, command, command.rows[-1]),
            resource=on_end.resource,
            effect=on_end.effect,
            lane=_lane_of(command),
            term=entry.term,
            time_ns=entry.time_ns,
            command_id=command.operation_id,
            command_resource=command.resource,
            command_effect=command.effect,
            state=command.state,
            result=command.result,
            error=command.error,
            request=command.payload,
            metadata=dict(sorted(command.metadata.items())),
        )
        state.follow_ups[follow_up.id] = follow_up
        state.hash_sum = sum_of(state.hash_sum + follow_up_hash(follow_up))


def apply_enqueue(state: OutboxState, entry: Entry, enqueue: Enqueue) -> SubmitResult | None:
    if not state.follow_ups:
        return None
    _, follow_up = state.follow_ups.popitem(last=False)
    command = command_of(follow_up, entry.index)
    while command.operation_id in state.commands:
        command.operation_id += "+"  # Nodes refuse such ids from clients, but those of earlier versions did not.
    state.hash_sum = sum_of(state.hash_sum - follow_up_hash(follow_up) + command_hash_sum(command))
    state.place_record(command)
    return SubmitResult(command, False, False)


def command_of(follow_up: FollowUp, index: int = 0) -> CommandRecord:
    """The follow-up as a command. Its index is 0 while it is in the queue.

    It has the term and time of the ending. So if it was in the queue of a backup, it counts as a command that the
    earlier incarnation may have executed.
    """
    fields = follow_up.resource, follow_up.effect, follow_up.lane, _payload_of(follow_up)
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
    """The command with this id, for display. It may be a follow-up that has no index yet."""
    follow_up = state.follow_ups.get(operation_id)
    return state.commands.get(operation_id) if follow_up is None else command_of(follow_up)


def follow_ups_of(state: OutboxState, command: CommandRecord) -> Iterator[tuple[HistoryRow, CommandRecord]]:
    """Each ending in the command's history that has a remembered follow-up, with that follow-up."""
    for row in command.rows if state.incarnations else ():
        if row.state in AT_REST and (found := find_command(state, _id_of(state, command, row))):
            yield row, found


def origin_of(command: CommandRecord) -> str | None:
    """If the command is a follow-up, the id of the command whose ending it reports."""
    if not is_follow_up_id(command.operation_id):
        return None
    try:
        return msgspec.json.decode(command.payload, type=_Origin).command_id
    except (msgspec.DecodeError, UnicodeError, RecursionError):
        return None  # A client of an earlier version has used such an id.


def _id_of(state: OutboxState, command: CommandRecord, ending: HistoryRow) -> str:
    """Indexes repeat after a restore, so the incarnation is part of the id. The time makes it hard to predict."""
    incarnation = next((number for since, number in reversed(state.incarnations) if since < ending.index), 0)
    text = f"{incarnation}:{ending.index}:{ending.time_ns}:{command.operation_id}"
    return FOLLOW_UP_PREFIX + hashlib.blake2b(text.encode(), digest_size=16).hexdigest()


def _lane_of(command: CommandRecord) -> str:
    """The follow-up's lane, which keeps the endings of one command in order.

    Resources store a row per lane, so a command that can end only once gets no lane.
    """
    earlier = command.rows[:-1]
    ended_before = len(command.rows) >= HISTORY_ROWS_MAX or any(row.state in AT_REST for row in earlier)
    return FOLLOW_UP_PREFIX + command.operation_id if ended_before or command.state not in _LAST_ENDINGS else ""


def _payload_of(follow_up: FollowUp) -> bytes:
    """If the payload would exceed its limit, the request or the result or both are null, and listed in ``omitted``."""
    parts = {"request": _embedded(follow_up.request), "result": _embedded(follow_up.result)}
    for omitted in ((), ("request",), ("result",), ("request", "result")):
        fields = {
            "command_id": follow_up.command_id,
            "effect": follow_up.command_effect,
            "error": follow_up.error or None,
            **({"omitted": omitted} if omitted else {}),
            "request": None if "request" in omitted else parts["request"],
            "resource": follow_up.command_resource,
            "result": None if "result" in omitted else parts["result"],
            "state": follow_up.state,
        }
        payload = msgspec.json.encode(fields)
        if len(payload) <= PAYLOAD_BYTES_MAX:
            break
    return payload


def _embedded(data: bytes) -> msgspec.Raw | str | None:
    """Embed valid JSON unchanged and anything else as text. The added brackets account for the payload's nesting."""
    try:
        is_json = len(parse(b"[%b]" % data)) == 1
    except InvalidValue:
        is_json = False
    return msgspec.Raw(data) if is_json else data.decode("utf-8", "backslashreplace") or None
