"""Reads the cluster's log and each resource's own records after all nodes have stopped."""

import sqlite3
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from ....base import values
from ....base.token import FencingToken
from ....outbox.resource import Guarantee
from ....outbox.state.codec import Command
from ....raft.core.entry import Entry
from ....resources.common.ledger.audit import read_ledger
from ....resources.common.ledger.records import Ledger
from ....storage.directory.identity import read_identity
from ....storage.disk import RealDisk
from ....storage.reader import read_log
from ....testing.cluster.logs import committed_entries
from ..ledgers import postgres as postgres_audit
from ..nodes import LocalCluster
from .keyed_api import read_calls
from .workload import DATABASE, FILE


class EffectRow(NamedTuple):
    """A row of the application's table, which has no unique key and so shows duplicates."""

    operation_id: str
    lane: str
    place: int
    """The log index that the leader sent to the resource with the command."""
    payload: bytes


class KeyedCall(NamedTuple):
    """One call, as the test HTTP API (``keyed_api``) recorded it in its own log file."""

    time_ns: int
    operation_id: str
    effect: str
    lane: str
    place: int
    payload: bytes
    token: FencingToken
    holder: str
    replayed: bool
    result: bytes
    """The call's result, encoded as in the outcome entries of the Raft log."""


@dataclass(frozen=True, slots=True)
class ResourceRecord:
    """What one resource recorded, in its own order. A fenced resource has ``effects`` and ``ledger``, and a keyed
    resource has ``calls``.
    """

    name: str
    guarantee: Guarantee
    effects: list[EffectRow] = field(default_factory=list)
    ledger: Ledger = field(default_factory=lambda: Ledger([], [], [], []))
    calls: list[KeyedCall] = field(default_factory=list)


class FenceSample(NamedTuple):
    """A resource's fence, sampled during the run."""

    resource: str
    token: FencingToken
    at_least: FencingToken
    """A lower bound for the fence: the token that a leader had reported as active before the sample was taken."""


@dataclass(frozen=True, slots=True)
class Evidence:
    commands: dict[str, Command]
    """Every submitted command, by operation id."""
    answers: dict[str, tuple[str, bytes]]
    """The state and result that the client received, by operation id."""
    entries: list[Entry]
    """All committed entries."""
    disagreements: list[str]
    """A message for each log that disagrees with the committed entries."""
    leaders: dict[int, list[str]]
    """The nodes that logged becoming leader, by term."""
    incarnations: dict[str, int]
    """The incarnation of each node."""
    resources: dict[str, ResourceRecord]
    samples: list[FenceSample] = field(default_factory=list)


async def gather(
    cluster: LocalCluster,
    *,
    commands: Mapping[str, Command],
    answers: Mapping[str, tuple[str, bytes]],
    samples: list[FenceSample],
    database_url: str,
    calls: Path,
) -> Evidence:
    """Collect the evidence from a stopped cluster. Read-only."""
    entries, disagreements = committed_entries({node: read_log(cluster.data_path(node)) for node in cluster.nodes})
    file = cluster.folder / f"{FILE}.db"
    records = [
        ResourceRecord(FILE, Guarantee.FENCED, read_effects(file), read_ledger(file)),
        ResourceRecord(
            DATABASE,
            Guarantee.FENCED,
            await _database_effects(database_url),
            await postgres_audit.read_ledger(database_url),
        ),
        ResourceRecord("api", Guarantee.KEYED, calls=[keyed_call(row) for row in read_calls(calls)]),
    ]
    return Evidence(
        commands=dict(commands),
        answers=dict(answers),
        entries=entries,
        disagreements=disagreements,
        leaders=_leaders(cluster),
        incarnations={node: read_identity(RealDisk(), cluster.data_path(node)).incarnation for node in cluster.nodes},
        resources={record.name: record for record in records},
        samples=samples,
    )


def _leaders(cluster: LocalCluster) -> dict[int, list[str]]:
    found: dict[int, list[str]] = {}
    for node in cluster.nodes:
        for line in cluster.log_lines(node):
            if line.get("event") == "role changed" and line.get("role") == "leader":
                found.setdefault(int(line["term"]), []).append(node)
    return found


def read_effects(path: Path) -> list[EffectRow]:
    with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as connection:
        rows = connection.execute("SELECT operation, lane, place, payload FROM entries ORDER BY rowid").fetchall()
    return [_effect(row) for row in rows]


async def _database_effects(url: str) -> list[EffectRow]:
    import asyncpg

    connection = await asyncpg.connect(url, timeout=10, command_timeout=120)
    try:
        rows = await connection.fetch("SELECT operation, lane, place, payload FROM entries ORDER BY id")
    finally:
        await connection.close()
    return [_effect(row) for row in rows]


def file_fence(path: Path) -> FencingToken:
    """The current fence of the SQLite file, or token 0.0 if it has none. Cheaper than reading the whole ledger."""
    with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as connection:
        row = connection.execute("SELECT incarnation, term FROM fencepost_fence WHERE resource = ?", (FILE,)).fetchone()
    return FencingToken(*(row or (0, 0)))


async def database_fence(url: str) -> FencingToken:
    """The current fence in PostgreSQL, or token 0.0 if there is none."""
    import asyncpg

    connection = await asyncpg.connect(url, timeout=10, command_timeout=60)
    try:
        row = await connection.fetchrow("SELECT incarnation, term FROM fencepost.fence WHERE resource = $1", DATABASE)
    finally:
        await connection.close()
    return FencingToken(*(row or (0, 0)))


def _effect(row: Any) -> EffectRow:
    operation, lane, place, payload = row
    return EffectRow(operation, lane, place, payload.encode() if isinstance(payload, str) else bytes(payload))


def keyed_call(row: Mapping[str, Any]) -> KeyedCall:
    incarnation, _, term = row["token"].partition(".")
    return KeyedCall(
        row["time_ns"],
        row["key"],
        row["effect"],
        row["lane"],
        row["place"],
        row["payload"].encode(),
        FencingToken(int(incarnation), int(term)),
        row["holder"],
        row["replayed"],
        values.encode({"status": 201, "body": row["result"]}),
    )


def same_result(one: bytes, other: bytes) -> bool:
    """Compare results, by value if they are JSON."""
    if one == other:
        return True
    try:
        return bool(msgspec.json.decode(one) == msgspec.json.decode(other))
    except msgspec.DecodeError:
        return False
