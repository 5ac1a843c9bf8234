"""``fencepost log verify|tail|get``: read-only views of the log, on disk or on a node."""

import asyncio
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from pathlib import Path
from typing import Any

import click

from ....api.log import GetEntries
from ....base.errors import NotFound
from ....raft.core.entry import Entry
from ....storage.directory.formatting import LOG
from ....storage.log.recovery import Recovered
from ....storage.reader import read_log
from ....storage.verification import check_directory
from ...app import PATH, Session, subcommand
from ...entries import entry_json, summary
from ...output import Column, Columns
from ..parameters import data_dir_option

POLL_S = 0.2

_INDEX = Column("index", lambda row: f"{row['index']}{'' if row['committed'] else '?'}")
_FIELDS = ("term", "time=time_ns", "kind=entry_kind", "bytes")
Batches = AsyncGenerator[list[dict[str, Any]]]
"""Yields the last entries of the log first, and then each batch of new entries."""


# -- verify -----------------------------------------------------------------------------------------


@subcommand(
    examples=("fencepost log verify n1", "fencepost log verify n1 -o json"),
    help="Verify every checksum and the consistency of a data directory, and summarise it. Damage is reported with "
    "file, offset and log index, and exit code 8. Changes nothing and takes no lock, so the node may be "
    "running. A torn last record is not damage: the next start truncates it.",
)
@click.argument("directory", metavar="DIR", type=PATH)
def verify(session: Session, directory: Path) -> None:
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
    session.render.show("LogVerify", body, columns)


def _entries(row: Mapping[str, Any]) -> str:
    if row["last_index"] < row["first_index"]:
        return "none" if row["first_index"] == 1 else f"none, the log continues after {row['last_index']}"
    return f"{row['first_index']} to {row['last_index']}, the last of term {row['last_term']}"


# -- tail -------------------------------------------------------------------------------------------


@subcommand(
    examples=("fencepost log tail -n 5", "fencepost log tail --data-dir n1 -o json"),
    help="Show the last log entries: commands, dispatches, outcomes, elections and membership changes. A node "
    "returns only committed entries. With --data-dir, entries not known to be committed are included and marked "
    "with ?.",
)
@data_dir_option
@click.option("-n", "number", type=click.IntRange(min=0), default=10, show_default=True, help="Number of entries.")
@click.option("-f", "--follow", is_flag=True, help="Keep printing new entries.")
async def tail(session: Session, data_dir: Path | None, number: int, follow: bool) -> None:
    columns = (_INDEX, *_FIELDS, Column("content", summary))
    async with aclosing(_tail_directory(data_dir, number) if data_dir else _tail_node(session, number)) as batches:
        if not follow:
            session.render.show("EntryList", {"items": await anext(batches)}, columns, rows="items")
        while follow and not session.render.closed:
            session.render.follow("Entry", await anext(batches), columns)


async def _tail_node(session: Session, number: int) -> Batches:
    async with session.client(timeout_s=10.0) as client:
        body = await client.ask(GetEntries(last=number, limit=number), leader=False)
        entries = list(body.entries)
        while body.entries and len(entries) < number:  # Pages are limited in size.
            body = await client.ask(GetEntries(entries[-1].index, limit=number - len(entries)), leader=False)
            entries += body.entries
        yield _rows(entries)
        after = entries[-1].index if entries else body.commit_index
        while True:
            entries = (await client.ask(GetEntries(after), leader=False)).entries
            yield _rows(entries)
            if entries:
                after = entries[-1].index
            else:
                await asyncio.sleep(POLL_S)


def _rows(entries: Sequence[Entry]) -> list[dict[str, Any]]:
    """Convert entries fetched from a node to rows. A node returns only committed entries."""
    return [{**entry_json(entry), "committed": True} for entry in entries]


async def _tail_directory(path: Path, number: int) -> Batches:
    # Note the state of the log's files before reading them, so that the next poll notices a write during the read.
    stamp, log = _stamp(path), read_log(path)
    after = max(log.last_index - number, 0)
    uncommitted: set[tuple[int, int]] = set()
    while True:
        # An uncommitted entry may be replaced: its index is then shown again, with the new term.
        entries = log.entries[max(after - log.previous_index, 0) :]
        yield [_stored_row(log, entry) for entry in entries if (entry.index, entry.term) not in uncommitted]
        after = max(after, log.commit_index)
        uncommitted = {(entry.index, entry.term) for entry in entries if entry.index > after}
        await asyncio.sleep(POLL_S)
        if (now := _stamp(path)) != stamp:
            stamp, log = now, read_log(path)


def _stored_row(log: Recovered, entry: Entry) -> dict[str, Any]:
    return {**entry_json(entry), "committed": entry.index <= log.commit_index or None}


def _stamp(path: Path) -> object:
    """A value that changes whenever the log does."""
    try:
        return {file.name: (file.stat().st_mtime_ns, file.stat().st_size) for file in (path / LOG).iterdir()}
    except OSError:  # a segment was just compacted; read_log reports other problems
        return object()


# -- get --------------------------------------------------------------------------------------------


@subcommand(
    examples=("fencepost log get 2", "fencepost log get 2 --data-dir n1"),
    help="Show one log entry in full. Exit code 7 if it was compacted into a snapshot or does not exist yet.",
)
@click.argument("index", type=click.IntRange(min=1))
@data_dir_option
def get(session: Session, index: int, data_dir: Path | None) -> None:
    if data_dir is None:
        body = session.ask(GetEntries(index - 1, limit=1), leader=False)
        rows, first, end = _rows(body.entries), body.first_index, f"committed up to {body.commit_index}"
    else:
        log = read_log(data_dir)
        rows = [_stored_row(log, entry) for entry in log.entries if entry.index == index]
        first, end = log.previous_index + 1, f"its last entry is {log.last_index}"
    if not rows or (row := rows[0])["index"] != index:
        why = f"it was compacted into a snapshot; the first remaining entry is {first}" if index < first else end
        raise NotFound(f"no entry {index}: {why}", next_step="fencepost log tail")
    columns: Columns = [
        "index",
        *_FIELDS,
        Column("committed", lambda row: "yes" if row["committed"] else "not known"),
        *(Column.fixed(name.replace("_", " "), value) for name, value in row["content"].items()),
    ]
    session.render.show("Entry", row, columns)
