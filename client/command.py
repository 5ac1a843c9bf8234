"""The public ``Command`` class, and its conversion to the form stored in the log."""

import time
from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Literal, Self
from uuid import UUID

from ..base import values
from ..base.errors import CommandInvalid
from ..base.metadata import CarriesMetadata
from ..base.names import check_name
from ..base.times import moment_ns
from ..outbox.requests import Wait
from ..outbox.state import codec
from ..outbox.state.on_end import FOLLOW_UP_PREFIX

type WaitName = Literal["accepted", "committed", "done"]


class Command(CarriesMetadata, codec.Command):
    """A command to submit: ``effect`` is executed on ``resource`` with ``payload``, once for each ``operation_id``.

    Commands with the same resource and ``lane`` execute in order. Commands without a lane are unordered. The payload is
    bytes, or a dict, list or dataclass, which is sent as canonical JSON.

    An attempt may begin only at or after ``not_before``, and only before ``deadline``. Give each time as a ``datetime``
    with a time zone, or as a ``timedelta`` from now. Alternatively, give ``not_before_ns`` and ``deadline_ns`` in
    nanoseconds since the Unix epoch.

    ``metadata`` is a small map of strings for the handler. A resubmission with different metadata is still the same
    command. This class is a named tuple, but ``metadata`` is only an attribute, so unpacking a command leaves it out.
    """

    def __new__(
        cls,
        operation_id: str | UUID,
        resource: str,
        effect: str,
        lane: str = "",
        payload: object = b"{}",
        not_before_ns: int = 0,
        deadline_ns: int = 0,
        *,
        not_before: datetime | timedelta | None = None,
        deadline: datetime | timedelta | None = None,
        metadata: Mapping[str, str] | None = None,
    ) -> Self:
        if lane != "":
            _check_lane(lane, payload)
        if not_before is not None or deadline is not None:
            if (not_before is not None and not_before_ns) or (deadline is not None and deadline_ns):
                raise CommandInvalid("a time is given twice", next_step="leave out the argument that ends in _ns")
            now_ns = time.time_ns()
            not_before_ns = not_before_ns or moment_ns(not_before, now_ns)
            deadline_ns = deadline_ns or moment_ns(deadline, now_ns)
        command = tuple.__new__(cls, (operation_id, resource, effect, lane, payload, not_before_ns, deadline_ns))
        if metadata is not None:
            command.metadata = metadata
        return command


def _check_lane(lane: object, payload: object) -> None:
    # JSON text would pass as a lane, and the command would run without its payload.
    if not isinstance(lane, str) or (lane.startswith('{"') and payload == b"{}"):
        found = "JSON text" if isinstance(lane, str) else f"a value of type {type(lane).__name__}"
        raise CommandInvalid(
            f"the fourth argument of Command is the name of its lane, not {found}",
            next_step='pass a payload as payload=..., and a lane as a string such as "customer-7"',
        )


def wait_of(wait: Wait | WaitName | bool) -> Wait:
    """The stage that a caller means. Raises :class:`CommandInvalid` for anything else."""
    if type(wait) is Wait:
        return wait
    if isinstance(wait, bool):  # As numbers, True would not wait for the result, and False not even for the commit.
        return Wait.DONE if wait else Wait.COMMITTED
    try:
        return Wait[wait.upper()] if isinstance(wait, str) else Wait(wait)
    except KeyError, ValueError:
        raise CommandInvalid(f'wait is "accepted", "committed" or "done", not {wait!r}') from None


def id_text(operation_id: object) -> str:
    """An operation id as a string. Raises :class:`CommandInvalid` for anything but a string or a UUID."""
    if isinstance(operation_id, UUID):
        return str(operation_id)
    if not isinstance(operation_id, str):
        raise CommandInvalid(f"an operation id is a string or a UUID, not {type(operation_id).__name__}")
    return str.__str__(operation_id)  # Converts a str subclass, such as an enum member, to a plain string.


def check_id(operation_id: str | UUID | None) -> str:
    """Return the id as a string, empty for None. Raises :class:`CommandInvalid` for an invalid id."""
    if operation_id is None:
        return ""
    operation_id = id_text(operation_id)
    check_name("operation id", operation_id, codec.OPERATION_ID_BYTES_MAX, required=True)
    if FOLLOW_UP_PREFIX in operation_id:  # The outbox reserves some such ids, and refuses them here.
        codec.check_sizes(codec.Command(operation_id, "-", "-", "", b""))
    return operation_id


def converted(command: codec.Command) -> codec.Command:
    """The command with its id as a string and its payload as bytes. Raises :class:`CommandInvalid`."""
    payload: object = command.payload
    if isinstance(payload, str):
        raise CommandInvalid("the payload is a string", next_step="pass JSON text as bytes, or pass a dict")
    try:
        data = bytes(payload) if isinstance(payload, bytes | bytearray | memoryview) else values.encode(payload)
    except values.InvalidValue as error:
        raise CommandInvalid(f"payload: {error}") from error
    return command._replace(operation_id=id_text(command.operation_id), payload=data)


def checked_proposal(data: bytes | bytearray | memoryview) -> bytes:
    """Raise :class:`CommandInvalid` if ``data`` is too large for a proposal.

    If the client sent it, the other requests in the same frame would fail too.
    """
    if type(data) is not bytes:
        data = bytes(data)  # The length of a memoryview counts items, not bytes.
    if len(data) > codec.PAYLOAD_BYTES_MAX:
        raise CommandInvalid(
            f"a proposal of {len(data)} bytes; the limit is {codec.PAYLOAD_BYTES_MAX} bytes",
            next_step="store the bulk elsewhere and propose a reference to it",
        )
    return data
