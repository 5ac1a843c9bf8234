"""``fencepost log verify|tail|get``: read-only views of the log, on disk or on a node."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from pathlib import Path
from typing import Any

import click

from ...raft.core.entry import Entry
from ...raft.core.errors import NotFound
from ...storage.checking import check_directory
from ...storage.formatting import LOG
from ...storage.reader import read_log
from ...storage.recovery import Recovered
from ..app import FencepostCommand, Session, current_session, run_async
from ..entries import entry_json, summary
from ..output import Column, Columns

POLL_S = 0.2
"""How often --follow looks for more."""
LAST = 10
"""How many entries ``tail`` shows."""

_INDEX = Column("index", lambda row: f"{row['index']}{'' if row['committed'] else '?'}")
_FIELDS = ("term", "time=time_ns", "kind=entry_kind", "bytes")
Batches = AsyncGenerator[list[dict[str, Any]], None]
"""The last entries, then each batch of new ones."""

_data_dir = click.option(
    "--data-dir",
    metavar="DIR",
    type=click.Path(path_type=Path),
    help="Read this data directory instead of asking a node. Takes no lock; the node may run.",
)


# -- verify -----------------------------------------------------------------------------------------


@click.command(
    cls=FencepostCommand,
    examples=("fencepost log verify n1", "fencepost log verify n1 -o json"),
    short_help="Check a data directory.",
    help="Verify every checksum and the consistency of a data directory, and summarise it. Damage is reported with "
    "file, offset and log index, and exit code 8. Changes nothing and takes no lock, so the node may be "
    "running. A torn last record is not damage: the next start truncates it.",
)
@click.argument("directory", metavar="DIR", type=click.Path(path_type=Path))
def verify(directory: Path) -> None:
    found = check_directory(directory)
    log, snapshot = found.log, found.snapshot
    body = {
        "directory": str(directory),
        "verified": True,
        "cluster_id": found.identity.cluster_id,
        "incarnation": found.identity.incarnation,
        "node": found.identity.node_id,
        "instance_id": found.identity.instance_id,
        "boot": found.boot,
        "term": log.hard_state.term,
        "voted_for": log.hard_state.voted_for or None,
        "first_index": log.previous_index + 1,
        "last_index": log.last_index,
        "last_term": log.last_term,
        "commit_index": log.commit_index,
        "torn_bytes": log.torn_bytes,
        "snapshot_index": None if snapshot is None else snapshot.last_index,
        "snapshot_bytes": None if snapshot is None else snapshot.size_bytes,
    }
    columns: Columns = [
        "directory",
        "verified",
        "cluster=cluster_id",
        "incarnation",
        "node",
        "instance=instance_id",
        "boot",
        "term",
        "voted for",
        Column("entries", _entries),
        Column("committed", lambda row: f"up to {row['commit_index']}, as far as the node knew"),
        Column("snapshot", lambda row: row["snapshot_index"] and f"up to {row['snapshot_index']}"),
        Column("torn bytes", lambda row: row["torn_bytes"] or None),
    ]
    current_session().render.show("LogVerify", body, columns)


def _entries(row: Mapping[str, Any]) -> str:
    if row["last_index"] < row["first_index"]:
        return "none" if row["first_index"] == 1 else f"none, the log continues after {row['last_index']}"
    return f"{row['first_index']} to {row['last_index']}, the last of term {row['last_term']}"


# -- tail -------------------------------------------------------------------------------------------


@click.command(
    cls=FencepostCommand,
    examples=("fencepost log tail -n 5", "fencepost log tail --data-dir n1 -o json"),
    short_help="Show the last entries of the log.",
    help="Show the last log entries: commands, dispatches, outcomes, elections and membership changes. A node "
    "returns only committed entries. With --data-dir, entries not known to be committed are included and marked "
    "with ?.",
)
@_data_dir
@click.option("-n", "number", type=click.IntRange(min=0), default=LAST, show_default=True, help="Number of entries.")
@click.option("-f", "--follow", is_flag=True, help="Keep printing new entries.")
def tail(data_dir: Path | None, number: int, follow: bool) -> None:
    session = current_session()
    columns = (_INDEX, *_FIELDS, Column("content", summary))

    async def show() -> None:
        async with aclosing(_tail_directory(data_dir, number) if data_dir else _tail_node(session, number)) as batches:
            if not follow:
                session.render.show("EntryList", {"items": await anext(batches)}, columns, rows="items")
            while follow and not session.render.closed:
                session.render.follow("Entry", await anext(batches), columns)

    run_async(show)


async def _tail_node(session: Session, number: int) -> Batches:
    async with session.client(timeout_s=10.0) as client:
        body = await client.call("log.entries", {"last": number, "limit": number})
        rows = _rows(body["entries"])
        while body["entries"] and len(rows) < number:  # Pages are limited in size.
            body = await client.call("log.entries", {"after_index": rows[-1]["index"], "limit": number - len(rows)})
            rows += _rows(body["entries"])
        yield rows
        after = rows[-1]["index"] if rows else body["commit_index"]
        while True:
            body = await client.call("log.entries", {"after_index": after})
            rows = _rows(body["entries"])
            yield rows
            if rows:
                after = rows[-1]["index"]
            else:
                await asyncio.sleep(POLL_S)


def _rows(entries: Sequence[Sequence[Any]]) -> list[dict[str, Any]]:
    """Rows for entries from a node, which returns only committed ones."""
    return [{**entry_json(Entry(*entry)), "committed": True} for entry in entries]


async def _tail_directory(path: Path, number: int) -> Batches:
    log = read_log(path)
    rows = _rows_of(log, max(log.last_index - number, 0))
    yield rows
    after, stamp = log.last_index, _stamp(path)
    open_terms = _open_terms(rows)
    while True:
        await asyncio.sleep(POLL_S)
        now = _stamp(path)
        if now == stamp:
            continue
        log, stamp = read_log(path), now
        # What was not committed may have been replaced: the same index comes again, with another entry.
        while after in open_terms and _term_at(log, after) != open_terms[after]:
            after -= 1
        rows = _rows_of(log, after)
        yield rows
        open_terms = {**{index: term for index, term in open_terms.items() if index <= after}, **_open_terms(rows)}
        after = max(after, log.last_index)


def _open_terms(rows: Sequence[Mapping[str, Any]]) -> dict[int, int]:
    """The term by index, of entries that were not known to be committed when they were shown."""
    return {row["index"]: row["term"] for row in rows if not row["committed"]}


def _term_at(log: Recovered, index: int) -> int:
    offset = index - log.previous_index - 1
    return log.entries[offset].term if 0 <= offset < len(log.entries) else 0


def _rows_of(log: Recovered, after: int) -> list[dict[str, Any]]:
    rows = log.entries[max(after - log.previous_index, 0) :]
    return [{**entry_json(entry), "committed": True if entry.index <= log.commit_index else None} for entry in rows]


def _stamp(path: Path) -> tuple[tuple[str, int, int], ...]:
    """Something that changes when the log does."""
    found = []
    for entry in os.scandir(path / LOG):
        status = entry.stat()
        found.append((entry.name, status.st_mtime_ns, status.st_size))
    return tuple(sorted(found))


# -- get --------------------------------------------------------------------------------------------


@click.command(
    cls=FencepostCommand,
    examples=("fencepost log get 2", "fencepost log get 2 --data-dir n1"),
    short_help="Show one entry of the log.",
    help="Show one log entry in full. Exit code 7 if it was compacted into a snapshot or does not exist yet.",
)
@click.argument("index", type=click.IntRange(min=1))
@_data_dir
def get(index: int, data_dir: Path | None) -> None:
    session = current_session()
    if data_dir is None:
        body = session.run(lambda client: client.call("log.entries", {"after_index": index - 1, "limit": 1}))
        rows, first, end = _rows(body["entries"]), body["first_index"], f"committed up to {body['commit_index']}"
    else:
        log = read_log(data_dir)
        rows, first, end = _rows_of(log, index - 1), log.previous_index + 1, f"its last entry is {log.last_index}"
    if not rows or (row := rows[0])["index"] != index:
        why = f"it was compacted into a snapshot; the first remaining entry is {first}" if index < first else end
        raise NotFound(f"no entry {index}: {why}", next_step="fencepost log tail")
    columns: Columns = [
        "index",
        *_FIELDS,
        Column("committed", lambda row: "yes" if row["committed"] else "not known"),
        *(Column(name.replace("_", " "), _of(name)) for name in row["content"]),
    ]
    session.render.show("Entry", row, columns)


def _of(name: str) -> Any:
    return lambda row: row["content"][name]
