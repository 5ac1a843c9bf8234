"""The application's side of a source: writes rows to the outbox table, and lists them for tests (docs/sources.md)."""

import json
import time
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from functools import partial
from uuid import UUID

from ..base import values
from ..base.errors import CommandInvalid, ConfigurationError
from ..base.metadata import plain_metadata
from ..base.operation_ids import new_operation_id
from ..base.times import moment_ns
from ..base.tracing import current_trace
from ..client.command import Command, converted
from ..machines.applying.enqueuing import add_cancellation, add_command, commands_in
from ..machines.protocols import ApplyContext
from ..outbox.state import codec
from .drivers import Database, Steps, run, run_async
from .handler_rows import rows_on
from .rows import command_of
from .table import ADDED_COLUMNS, CANCELLATION, POSTGRES_ADDED, SQLITE_ADDED, Row, how_to_create

_COLUMNS = ("operation_id", "resource", "effect", "lane", "payload")
_TYPES = {"payload": "json", "not_before": "timestamptz", "deadline": "timestamptz", "metadata": "json"}
"""These are sent to PostgreSQL as text, which bypasses the connection's codecs. ``json`` also fits text and jsonb."""
_EPOCH = datetime.fromtimestamp(0, UTC)


def enqueue(
    connection: object,
    resource: str,
    effect: str,
    payload: object = b"{}",
    *,
    id: str | UUID | None = None,
    lane: str | None = None,
    not_before: datetime | timedelta | None = None,
    deadline: datetime | timedelta | None = None,
    metadata: Mapping[str, str] | None = None,
) -> str:
    """Insert a command into the outbox table, in the current transaction. Returns its id, by default a new UUIDv7.

    ``connection`` is one of sqlite3, psycopg, psycopg2, Django or SQLAlchemy, or a SQLAlchemy session. The other
    arguments are those of :class:`Command`, but the payload must be JSON. The default id of a scheduled command holds
    its ``not_before`` time. In a database handler's transaction, it is a UUIDv8 derived from the handler's command.

    Raises :class:`CommandInvalid` before it uses the connection. Raises :class:`ConfigurationError` in autocommit, or
    if the table lacks a column that the command needs.

    In a state machine, pass the :class:`ApplyContext` as ``connection``. An invalid command then raises nothing, and
    becomes a dead letter (docs/reference/state-machines.md).
    """
    if isinstance(connection, ApplyContext):
        return add_command(connection, resource, effect, _as_json, payload, id, lane, not_before, deadline, metadata)
    command = _command(resource, effect, payload, id, lane, not_before, deadline, metadata)
    return run(connection, partial(_insert, command, default_id=id is None))


async def enqueue_async(
    connection: object,
    resource: str,
    effect: str,
    payload: object = b"{}",
    *,
    id: str | UUID | None = None,
    lane: str | None = None,
    not_before: datetime | timedelta | None = None,
    deadline: datetime | timedelta | None = None,
    metadata: Mapping[str, str] | None = None,
) -> str:
    """:func:`enqueue` for asyncpg, and for the asyncio classes of psycopg and SQLAlchemy."""
    command = _command(resource, effect, payload, id, lane, not_before, deadline, metadata)
    return await run_async(connection, partial(_insert, command, default_id=id is None))


def enqueue_cancel(connection: object, id: str | UUID) -> None:
    """Ask, in the current transaction, for a command to be cancelled, whether it is a row or already in the cluster.

    The command's follow-up says how it ended. ``connection`` and the errors are as for :func:`enqueue`.
    """
    if isinstance(connection, ApplyContext):
        add_cancellation(connection, id)
    else:
        run(connection, partial(_insert, _cancellation(id)))


async def enqueue_cancel_async(connection: object, id: str | UUID) -> None:
    """:func:`enqueue_cancel` for the connections that ``enqueue_async`` takes."""
    await run_async(connection, partial(_insert, _cancellation(id)))


def _cancellation(operation_id: str | UUID) -> codec.Command:
    checked = converted(Command(operation_id, "-", "-", "", b"{}"))
    codec.check_command(checked)
    return codec.Command(checked.operation_id, *CANCELLATION, "", b"{}")


def enqueued(connection: object) -> list[Command]:
    """The commands in the outbox table that this connection sees, oldest first, as a node would read them.

    Cancelled commands are left out. Takes the same connections as ``enqueue``, and so also an :class:`ApplyContext`.
    Raises :class:`CommandInvalid` for an invalid row.
    """
    return commands_in(connection) if isinstance(connection, ApplyContext) else run(connection, _list)


async def enqueued_async(connection: object) -> list[Command]:
    """:func:`enqueued` for the connections that ``enqueue_async`` takes."""
    return await run_async(connection, _list)


def _command(
    resource: str,
    effect: str,
    payload: object,
    operation_id: str | UUID | None,
    lane: str | None,
    not_before: datetime | timedelta | None,
    deadline: datetime | timedelta | None,
    metadata: Mapping[str, str] | None,
) -> codec.Command:
    """Build and validate the command before its row is inserted.

    The relay would refuse an invalid row only after the application has committed, and the row would block its lane.
    """
    for what, name in (("resource", resource), ("effect", effect), ("lane", "" if lane is None else lane)):
        if not isinstance(name, str):
            raise CommandInvalid(f"the {what} is {type(name).__name__}, not a string")
    if operation_id is None:
        # Date the id at ``not_before``. An id with today's date could expire while its row waits in the table.
        now_ns = time.time_ns()
        operation_id = new_operation_id(min(max(moment_ns(not_before, now_ns), now_ns), codec.TIME_NS_MAX))
    fields = operation_id, resource, effect, lane or ""
    command = converted(Command(*fields, payload, not_before=not_before, deadline=deadline, metadata=metadata))
    if isinstance(payload, bytes | bytearray | memoryview):
        try:
            command = command._replace(payload=values.encode(values.parse(command.payload, unique_keys=True)))
        except values.InvalidValue as error:
            raise CommandInvalid(f"invalid payload: {error}") from error
    codec.check_command(command)
    return command


def _as_json(payload: object) -> bytes:
    return _command("-", "-", payload, "-", None, None, None, None).payload


def _insert(command: codec.Command, database: Database, *, default_id: bool = False) -> Steps[str]:
    if database.autocommit:
        raise ConfigurationError(
            "enqueue needs an explicit transaction: in autocommit, the command would commit without your data",
            next_step="begin a transaction, then enqueue and write on the same connection",
        )
    if (of_handler := rows_on(database.driver)) and default_id:
        command = command._replace(operation_id=of_handler.next_id(command))
    row: dict[str, object] = dict(
        zip(_COLUMNS, (*map(str.__str__, command[:4]), command.payload.decode()), strict=True)
    )
    needed = bool(command.not_before_ns or command.deadline_ns or command.metadata)
    metadata = codec.with_trace(of_handler.marked(command) if of_handler else command, current_trace()).metadata
    if needed or metadata:
        if database.sqlite:
            # Take the write lock before reading the columns. A transaction that has read does not wait for that lock:
            # it fails with "database is locked" if the relay writes in between.
            yield "INSERT INTO fencepost_outbox (payload) SELECT NULL WHERE 0", ()
        if (yield from _is_migrated(database)):
            times = _moment(command.not_before_ns), _moment(command.deadline_ns)
            text = json.dumps(plain_metadata(metadata)) if metadata else None
            row.update(zip(ADDED_COLUMNS, (*times, text), strict=True))
        elif needed:
            raise ConfigurationError(
                "there is no table fencepost_outbox with the columns not_before, deadline and metadata",
                next_step=how_to_create("NAME"),
            )
    marks = ("?" if database.sqlite or name not in _TYPES else f"CAST(? AS text)::{_TYPES[name]}" for name in row)
    yield f"INSERT INTO fencepost_outbox ({', '.join(row)}) VALUES ({', '.join(marks)})", [*row.values()]
    return command.operation_id


def _is_migrated(database: Database) -> Steps[bool]:
    found = yield SQLITE_ADDED if database.sqlite else POSTGRES_ADDED, ()
    return len(found) == len(ADDED_COLUMNS)


def _moment(time_ns: int) -> str | None:
    return (_EPOCH + timedelta(microseconds=time_ns // 1000)).isoformat(" ") if time_ns else None


def _list(database: Database) -> Steps[list[Command]]:
    columns = list(_COLUMNS)
    if (yield from _is_migrated(database)):
        times = (name if database.sqlite else f"extract(epoch FROM {name})" for name in ADDED_COLUMNS[:2])
        columns += [*times, "metadata"]
    selected = ", ".join(f"CAST({column} AS text) AS c{number}" for number, column in enumerate(columns))
    rows = yield f"SELECT {selected} FROM fencepost_outbox ORDER BY id", ()
    cancelled = {row[0] for row in rows if row[1:3] == CANCELLATION}
    commands = [command_of(Row(0, 0, *row)) for row in rows if row[0] not in cancelled]
    return [Command(*each, metadata=each.metadata or None) for each in commands]
