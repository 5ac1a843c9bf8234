"""``enqueue`` and ``enqueue_cancel`` with the context of ``apply`` (docs/machine-effects.md).

A committed entry cannot be refused, and an exception would stop every node. So an invalid command is enqueued together
with its error, and becomes a dead letter.
"""

import reprlib
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from typing import Any

from ...base.errors import CommandInvalid, ConfigurationError
from ...base.metadata import check_metadata, plain_metadata
from ...base.times import moment_ns
from ...client.command import Command, id_text
from ...outbox.state import codec
from ...outbox.state.codec import OMITTED_RESULT, PAYLOAD_BYTES_MAX, Enqueued, check_sizes
from ...outbox.state.enqueued import command_of
from ..protocols import ApplyContext
from .error_text import short_text

_BLANK = codec.Command("-", "-", "-", "", b"")
_UNNAMED = "invalid"
"""Stands for the name of a resource or an effect that cannot be stored."""
_EXCERPTS = reprlib.Repr()
_EXCERPTS.maxstring = _EXCERPTS.maxother = 200


def add_command(
    context: ApplyContext,
    resource: str,
    effect: str,
    encode: Callable[[Any], bytes],
    payload: object,
    given_id: object,
    lane: str | None,
    not_before: datetime | timedelta | None,
    deadline: datetime | timedelta | None,
    metadata: Mapping[str, str] | None,
) -> str:
    """Returns the command's id. ``encode`` turns the payload into valid JSON, or raises."""
    enqueued, index, now_ns = _enqueued_in(context), context.index, context.time_ns
    origin, data = (index, len(enqueued), context.term, now_ns), OMITTED_RESULT
    # These look-ups may read the disk. They come first, so that its failure is not taken for an invalid command.
    if given_id is None or not (chosen := _if_valid("operation_id", given_id)):
        chosen = context._default_id(len(enqueued))
    elif naming := context._naming():
        given_id = chosen = naming.to_enqueue(chosen)
    try:
        data = encode(payload)
        name = chosen if given_id is None else id_text(given_id)
        names = name, _text("resource", resource), _text("effect", effect), "" if lane is None else _text("lane", lane)
        fields: Any = (*names, data, moment_ns(not_before, now_ns), moment_ns(deadline, now_ns))
        check_sizes(fields)
        if metadata is not None:
            check_metadata(metadata)
            fields += (dict(plain_metadata(metadata)),)
        made = Enqueued(*origin, *fields)
    except MemoryError:
        raise
    except Exception as error:  # A payload's own validators may raise anything.
        why = short_text(error.message if isinstance(error, CommandInvalid) else repr(error))
        if data is OMITTED_RESULT or len(data) > PAYLOAD_BYTES_MAX:
            data, why = OMITTED_RESULT, f"{why}; the payload was {_excerpt(payload)}"
        made = Enqueued(
            *origin,
            chosen,
            _if_valid("resource", resource) or _UNNAMED,
            _if_valid("effect", effect) or _UNNAMED,
            _if_valid("lane", lane),
            data,
            error=why,
        )
    enqueued.append(made)
    return made.id


def add_cancellation(context: ApplyContext, given_id: object) -> None:
    """Enqueue a cancellation. An invalid id is ignored, because no command can have it."""
    enqueued = _enqueued_in(context)
    if name := _if_valid("operation_id", given_id):
        name = naming.to_cancel(name) if (naming := context._naming()) else name
        enqueued.append(Enqueued(context.index, len(enqueued), context.term, context.time_ns, name, cancels=True))


def commands_in(context: ApplyContext) -> list[Command]:
    """The commands that were not cancelled afterwards. Raises :class:`CommandInvalid` for an invalid one."""
    commands: list[Command] = []
    for each in _enqueued_in(context):
        if each.error:
            raise CommandInvalid(each.error)
        if each.cancels:
            commands = [command for command in commands if command.operation_id != each.id]
        else:
            commands.append(Command(*command_of(each), metadata=each.metadata or None))
    return commands


def _enqueued_in(context: ApplyContext) -> list[Enqueued]:
    if (enqueued := context._enqueued()) is None:
        raise ConfigurationError(
            f"entry {context.index} has been applied, so its context takes no more commands",
            next_step="enqueue inside apply, with the context of that call",
        )
    return enqueued


def _text(what: str, name: object) -> str:
    if not isinstance(name, str):
        raise CommandInvalid(f"the {what} is {type(name).__name__}, not a string")
    return str.__str__(name)


def _if_valid(field: str, name: object) -> str:
    try:
        fields: dict[str, Any] = {field: id_text(name)}
        check_sizes(_BLANK._replace(**fields))
    except CommandInvalid:
        return ""
    return id_text(name)


def _excerpt(payload: object) -> str:
    try:
        return short_text(_EXCERPTS.repr(payload))
    except ValueError:  # Python refuses to print a very long integer.
        return f"a {type(payload).__name__}"
