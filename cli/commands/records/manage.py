"""``fencepost record info|truncate`` and ``fencepost cursor``."""

import click

from ....api.records import OFFSET_MAX, LogInfo, ReadRecords, RecordPage
from ....api.status import GetStatus
from ....base.errors import FencepostError, NotFound, Outcome, OutcomeUnknown
from ....base.principal import PermissionDenied
from ....base.settings import did_you_mean
from ....client.log.client import LogClient, _name
from ....raft.reports import Consistency
from ...app import Session, UsageProblem, confirm, dry_run_option, subcommand, typed_again, yes_option
from ...output import Column

CURSORS_NAMED_MAX = 20
"""A truncation's warning names this many cursors. Its JSON has all."""

consistency_option = click.option(
    "--consistency",
    type=click.Choice(["linearizable", "stale"]),
    default="linearizable",
    show_default=True,
    help="A stale answer needs no quorum, and may miss the newest records.",
)


def _info(session: Session, consistency: str = "linearizable") -> LogInfo:
    return session.run(lambda client: client.log().info(consistency=consistency))


async def ends_of(log: LogClient[bytes], stream: str, consistency: str) -> RecordPage:
    """An empty page, whose ``first`` is the stream's first version that is left, and whose ``last`` is its version."""
    request = ReadRecords(OFFSET_MAX, consistency=Consistency(consistency), stream=_name("stream", stream))
    return await log._sender.ask(request, log._sender.timeout_s)


def _restored_note(log: LogInfo) -> list[str]:
    note = "a restored cursor stops its consumer until it is confirmed:  fencepost explain LOG_REWOUND"
    return [note] if log.restored_cursors else []


@subcommand(
    examples=("fencepost record info", "fencepost record info --stream account-7 -o json"),
    help="Show the first and last offsets, and the size of the records' data. In an empty log, the first offset is "
    "that of the next record. It also counts the cursors, and those of them that a restore has taken back.\n\n"
    "With --stream, show that stream's version, which is 0 for a new one, and the first version that is left.",
)
@click.option("--stream", metavar="NAME", help="Show this stream instead of the log.")
@consistency_option
def info(session: Session, stream: str | None, consistency: str) -> None:
    if stream is not None:
        ends = session.run(lambda client: ends_of(client.log(), stream, consistency))
        shown = {"stream": stream, "version": ends.last, "first": ends.first, "records": ends.last + 1 - ends.first}
        session.render.show("StreamInfo", shown, list(shown))
        return
    log = _info(session, consistency)
    body = {"first": log.first, "last": log.last, "records": log.last + 1 - log.first, "size_bytes": log.size_bytes}
    cursors = {"cursor_count": len(log.cursors), "restored_cursors": log.restored_cursors}
    restored = Column.fixed("restored cursors", len(log.restored_cursors) or None)
    columns = ("first", "last", "records", "bytes=size_bytes", "cursors=cursor_count", restored)
    session.render.show("LogInfo", body | cursors, columns, footer=_restored_note(log))


@subcommand(
    examples=("fencepost record truncate --before 3 --dry-run", "fencepost record truncate --before 3 --yes"),
    help="Delete the records before an offset permanently, whether or not they have been read. It first names the "
    "cursors that would lose unread records. It is refused if a delivery has yet to pass one of them. The other "
    "records keep their offsets.",
)
@click.option("--before", type=click.IntRange(1), required=True, metavar="OFFSET", help="The first offset to keep.")
@dry_run_option
@yes_option
def truncate(session: Session, before: int, dry_run: bool, yes: bool) -> None:
    log = _info(session)
    if before > log.last + 1:
        raise UsageProblem(
            f"the log ends at offset {log.last}, so nothing was truncated",
            next_step=f"to delete all records, give --before {log.last + 1}",
        )
    count = max(before - log.first, 0)
    unread = {name: before - max(offset + 1, log.first) for name, offset in log.cursors.items()}
    losing = {name: number for name, number in unread.items() if number > 0}
    if losing:
        named = [f"{name} ({number:,})" for name, number in losing.items()][:CURSORS_NAMED_MAX]
        more = f" and {len(losing) - len(named):,} more" if len(losing) > len(named) else ""
        session.render.warning(f"these cursors would lose unread records: {', '.join(named)}{more}")
    if dry_run and (behind := [name for name, offset in log.deliveries.items() if offset + 1 < before]):
        session.render.warning(f"it is refused until these deliveries have passed the records: {', '.join(behind)}")
    what = f"record {log.first}" if count == 1 else f"the {count:,} records {log.first} to {before - 1}"
    first, line = max(before, log.first), f"would delete {what}; nothing was changed"
    if not count:
        line = f"nothing to delete: the log begins at offset {first}"
    elif not dry_run:
        if not yes:
            confirm(f"Delete {what}")
        first = session.run(lambda client: _truncate(client.log(), before), timeout_s=30)
        line = f"deleted {what}; the log begins at offset {first}"
    body = {"first": first, "deleted": count, "unread": losing, "dry_run": dry_run}
    session.render.show_text("Truncation", body, [line])


async def _truncate(log: LogClient[bytes], before: int) -> int:
    try:
        return await log.truncate(before=before)
    except FencepostError as error:
        if error.outcome is Outcome.REFUSED:
            raise
        # A truncation takes several requests. The error is about the last one, and earlier ones may have succeeded.
        raise OutcomeUnknown(
            f"the truncation ended with {error.code}, and may have deleted some of the records",
            tried=error.tried,
            next_step=f"it is safe to repeat:  {typed_again()}",
        ) from error


@subcommand(
    "list",
    examples=("fencepost cursor list", "fencepost cursor list -o json"),
    help="List the cursors. OFFSET is the last record that the consumer has handled, LAG counts the records after it, "
    "and TRUNCATED those of them that are gone. Both count the records of all streams. A RESTORED cursor comes from "
    "before a restore, and waits for `cursor confirm`.",
)
@consistency_option
def list_cursors(session: Session, consistency: str) -> None:
    log = _info(session, consistency)
    columns, restored = ("name", "offset", "lag", "truncated", "restored"), set(log.restored_cursors)
    rows = [
        (name, offset, log.last - offset, max(log.first - 1 - offset, 0), name in restored)
        for name, offset in log.cursors.items()
    ]
    items = [dict(zip(columns, row, strict=True)) for row in rows]
    session.render.show("CursorList", {"items": items}, columns, rows="items", footer=_restored_note(log))


@subcommand(
    "set",
    examples=("fencepost cursor set billing 2", "fencepost cursor set billing 0"),
    help="Store that the consumer NAME has handled the records up to OFFSET, so that it goes on with the next one. The "
    "cursor may move back. Stop the consumer first, because it would overwrite the cursor. After a restore, confirm "
    "the cursor first.",
)
@click.argument("name")
@click.argument("offset", type=click.IntRange(0))
def set_cursor(session: Session, name: str, offset: int) -> None:
    log = _info_if_allowed(session)
    if log is not None and offset > log.last:
        raise UsageProblem(f"the log ends at offset {log.last}, so the cursor was not set to {offset}")
    stream = _stream_of(session, name) if log is not None and name in log.cursors else ""

    async def save(log: LogClient[bytes]) -> None:
        log._sender.followed[name] = stream
        await log.save_cursor(name, offset, rewind=True)

    session.run(lambda client: save(client.log()))
    if log is not None and offset + 1 < log.first:
        session.render.warning(f"record {offset + 1} is truncated, so the cursor must be at least {log.first - 1}")
    previous = None if log is None else log.cursors.get(name)
    line = f"cursor {name} is at offset {offset}" + ("" if previous is None else f"; it was at {previous}")
    session.render.show_text("CursorChange", {"name": name, "offset": offset, "previous": previous}, [line])


def _stream_of(session: Session, name: str) -> str:
    """The stream that a cursor follows. If it were dropped, other streams' records would count as lag, and as lost."""
    log = session.ask(GetStatus(cursors=[name])).log
    return log.cursors[name].stream if log is not None and name in log.cursors else ""


@subcommand(
    "confirm",
    examples=("fencepost cursor confirm billing", "fencepost cursor confirm audit -o json"),
    help="After a restore, let the consumer NAME go on from where the backup has its cursor. It may have handled "
    "records that are lost, and new records have their offsets, so read `fencepost explain LOG_REWOUND` first. It is "
    "safe to repeat.",
)
@click.argument("name")
def confirm_cursor(session: Session, name: str) -> None:
    offset = session.run(lambda client: client.log().confirm_cursor(name))
    line = f"cursor {name} is confirmed at offset {offset}"
    session.render.show_text("CursorChange", {"name": name, "offset": offset, "previous": offset}, [line])


@subcommand(
    "delete",
    examples=("fencepost cursor delete billing", "fencepost cursor delete audit -o json"),
    help="Delete a cursor. A consumer that uses the name again begins with the first record that is left.",
)
@click.argument("name")
def delete_cursor(session: Session, name: str) -> None:
    log = _info_if_allowed(session)
    if log is not None and name not in log.cursors:
        raise NotFound(f"no cursor {name!r}{did_you_mean(name, log.cursors)}", next_step="fencepost cursor list")
    session.run(lambda client: client.log().delete_cursor(name))
    previous = None if log is None else log.cursors[name]
    line = f"deleted cursor {name}" + ("" if previous is None else f"; it was at offset {previous}")
    session.render.show_text("CursorChange", {"name": name, "offset": None, "previous": previous}, [line])


def _info_if_allowed(session: Session) -> LogInfo | None:
    """None if the caller may not read the log's info. The role ``submit`` can save a cursor, but not read it."""
    try:
        return _info(session)
    except PermissionDenied:
        return None
