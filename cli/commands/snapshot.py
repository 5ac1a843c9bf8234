"""``fencepost snapshot save|inspect|restore``: backups."""

from __future__ import annotations

import asyncio
import itertools
import shlex
import time
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import metadata
from pathlib import Path
from typing import Any

import click

from ...raft.core.configuration import decode_configuration
from ...raft.core.entry import Snapshot
from ...raft.core.errors import Busy, NoEndpoint, NoLeader
from ...storage.backup_files import (
    BackupDraft,
    BackupFile,
    BackupLabel,
    read_backup,
    refuse_existing,
    verified_backup,
)
from ...storage.disk import RealDisk
from ...storage.restoring import restore_directory, restored_configuration
from ...transport.client.api import Client
from ..app import PATH, Session, UsageProblem, current_session, run_async, subcommand
from ..offline import MEMBERS, committed_state, counts_of, label_json, read_contents
from ..output import Column, Columns
from .cluster import parse_nodes
from .parameters import data_dir_option, incarnation_option
from .status import STATUS_TIMEOUT_S, statuses

SAVE_TIMEOUT_S = 30.0
"""The limit for each call; a large snapshot takes many."""
TRIES = 3
"""Attempts for a part that did not arrive, or at a busy node."""
PAUSE_S = 1.0
_APPLICATION = "the application's own: {size_bytes:,} bytes"


# -- save -------------------------------------------------------------------------------------------


@subcommand(
    examples=(
        "fencepost snapshot save monday.snapshot",
        "fencepost snapshot save tuesday.snapshot --data-dir n1",
    ),
    short_help="Save the state of the cluster in a file.",
    help="Save a consistent snapshot of a running cluster. It includes every command acknowledged before the call, "
    "also with --from. With --data-dir it is read from disk and holds what that node knew to be committed; "
    "commands of an application's own state machine need a running node. FILE appears only once it is complete. "
    "Resource databases are not included: back them up afterwards.",
)
@click.argument("file", metavar="FILE", type=PATH)
@click.option("--from", "source", metavar="HOST:PORT", help="The client address of the node to ask.")
@data_dir_option
@click.option("--force", is_flag=True, help="Replace FILE if it exists.")
def save(session: Session, file: Path, source: str | None, data_dir: Path | None, force: bool) -> None:
    if source and data_dir:
        raise UsageProblem("--from and --data-dir cannot be combined; nothing was written")
    file = file.absolute()
    refuse_existing(RealDisk(), file, overwrite=force)
    if data_dir is None:
        run_async(lambda: _save_online(session, file, source, force))
    else:
        _save_offline(session, file, data_dir, force)


@contextmanager
def _saving(file: Path, force: bool, origin: tuple[str, int, str], snapshot: Snapshot) -> Iterator[BackupDraft]:
    """Publish and show the file if the block succeeds. ``origin`` is the cluster id, incarnation and node id."""
    label = BackupLabel(*origin, metadata.version("fencepost"), time.time_ns(), snapshot)
    draft = BackupDraft(RealDisk(), file, label, overwrite=force)
    try:
        yield draft
        made = draft.publish()
    except BaseException:
        draft.discard()
        raise
    current_session().render.show("SnapshotSave", backup_json(made), _COLUMNS)


def _save_offline(session: Session, file: Path, data_dir: Path, force: bool) -> None:
    identity, state = committed_state(data_dir)
    with _saving(file, force, (identity.cluster_id, identity.incarnation, identity.node_id), state.label) as draft:
        for chunk in state.contents:
            draft.append(chunk)
    if state.last_index > state.label.last_index:
        session.render.warning(
            f"the log of {data_dir} continues to index {state.last_index}; everything after index "
            f"{state.label.last_index} was not known to be committed there, and is not in the file"
        )


async def _save_online(session: Session, file: Path, source: str | None, force: bool) -> None:
    async with session.client(timeout_s=SAVE_TIMEOUT_S) as client:
        endpoint = source or await _leader(client)
        begun = await _call(client, endpoint, "snapshot.begin", Busy)
        snapshot = Snapshot(
            begun["last_index"],
            begun["last_term"],
            begun["last_time_ns"],
            decode_configuration(begun["configuration"]),
            begun["configuration_index"],
        )
        with _saving(file, force, (begun["cluster_id"], begun["incarnation"], begun["node_id"]), snapshot) as draft:
            for at in itertools.count():
                part = await _call(client, endpoint, "snapshot.next", NoEndpoint, session=begun["session"], sequence=at)
                draft.append(part["data"])
                if part["last"]:
                    break
            await client.call("snapshot.end", {"session": begun["session"]}, endpoint=endpoint)


async def _leader(client: Client) -> str:
    """The leader's client address."""
    await client.call("status", {}, leader=True)
    answers = await statuses(client, STATUS_TIMEOUT_S)
    leading = {
        address: body for address, body in answers.items() if isinstance(body, dict) and body["role"] == "leader"
    }
    if leading:
        return max(leading, key=lambda address: int(leading[address]["term"]))
    raise NoLeader("no leader to save from; nothing was written", next_step="fencepost status")


async def _call(client: Client, endpoint: str, method: str, retry_on: type[Exception], **parameters: Any) -> Any:
    for _ in range(TRIES - 1):
        try:
            return await client.call(method, parameters, endpoint=endpoint)
        except retry_on as error:
            await asyncio.sleep(PAUSE_S if isinstance(error, Busy) else 0)
    return await client.call(method, parameters, endpoint=endpoint)


def backup_json(file: BackupFile) -> dict[str, Any]:
    label = file.label
    return {
        "file": str(file.path),
        "cluster_id": label.cluster_id,
        "incarnation": label.incarnation,
        "node": label.node_id,
        "program": label.program,
        "saved_ns": label.saved_ns,
        **label_json(label.snapshot),
    }


_COLUMNS: Columns = [
    "file",
    "cluster=cluster_id",
    "incarnation",
    "from=node",
    "index",
    "term",
    "time=time_ns",
    "saved=saved_ns",
    Column("program", lambda row: f"fencepost {row['program']}"),
    MEMBERS,
    Column("bytes", lambda row: f"{row['size_bytes']:,}"),
    "checksum",
]


# -- inspect ----------------------------------------------------------------------------------------


@subcommand(
    examples=("fencepost snapshot inspect backup.snapshot", "fencepost snapshot inspect backup.snapshot -o json"),
    short_help="Check a saved snapshot, and show what is in it.",
    help="Verify a saved snapshot, and show its cluster, time, members and command counts. The state of an "
    "application's own state machine is checksummed but not interpreted. Exit code 8 if the file is damaged.",
)
@click.argument("file", metavar="FILE", type=PATH)
def inspect(session: Session, file: Path) -> None:
    found = read_backup(RealDisk(), file.absolute())
    machine, application = read_contents(verified_backup(RealDisk(), found), found.label.snapshot.last_index)
    commands = counts_of(machine)
    body = {**backup_json(found), "verified": True, "commands": commands, "state_machine": application.summary}
    columns: Columns = [
        *_COLUMNS,
        "verified",
        Column.fixed("state machine", application.summary and _APPLICATION.format(**application.summary)),
        *(Column.fixed(f"commands of {name}", _tally(counts)) for name, counts in commands.items()),
    ]
    session.render.show(
        "SnapshotInspect", body, columns, footer=() if commands or application.summary else ["it contains no commands"]
    )


def _tally(counts: dict[str, int]) -> str:
    return ", ".join(f"{number:,} {state}" for state, number in counts.items())


# -- restore ----------------------------------------------------------------------------------------


@subcommand(
    examples=(
        "fencepost snapshot restore backup.snapshot restored-n1 --node n1",
        "fencepost snapshot restore backup.snapshot new-n1 --node n1 --nodes n1=127.0.0.1:7001,n2=127.0.0.1:7002",
    ),
    short_help="Make a new data directory from a saved snapshot.",
    help="Create one node's data directory from a saved snapshot. Repeat for every node, with the same file and the "
    "same --nodes. The cluster starts a new incarnation, so its nodes and resources refuse any surviving old "
    "node. DIR must be empty or missing.",
)
@click.argument("file", metavar="FILE", type=PATH)
@click.argument("directory", metavar="DIR", type=PATH)
@click.option("--node", required=True, metavar="ID", help="The node whose directory this is.")
@click.option(
    "--nodes", metavar="ID=HOST:PORT,…", help="The voters of the restored cluster. Default: the members of the file."
)
@incarnation_option
def restore(
    session: Session, file: Path, directory: Path, node: str, nodes: str | None, incarnation: int | None
) -> None:
    session.log_to_stderr("warning")
    found = read_backup(RealDisk(), file.absolute())
    members = None if nodes is None else parse_nodes(nodes)
    configuration = restored_configuration(found.label.snapshot.configuration, members)
    made = restore_directory(
        directory,
        found,
        node_id=node,
        configuration=configuration,
        incarnation=found.label.incarnation + 1 if incarnation is None else incarnation,
        read_state=lambda contents: read_contents(contents, found.label.snapshot.last_index),
    )
    others = [other for other in configuration.members if other != node]
    options = [*(["--nodes", nodes] if nodes else []), *(["--incarnation", str(incarnation)] if incarnation else [])]
    source = f"./{file}" if str(file).startswith("-") else str(file)
    commands = [
        shlex.join(["fencepost", "snapshot", "restore", source, f"DIR-of-{other}", "--node", other, *options])
        for other in others
    ]
    commands.append("fencepost node start --config FILE")
    body = {
        "directory": str(made.path),
        "cluster_id": made.identity.cluster_id,
        "node": node,
        "incarnation": made.identity.incarnation,
        "instance_id": made.identity.instance_id,
        **label_json(made.snapshot),
        "next": commands,
    }
    columns: Columns = ["directory", "cluster=cluster_id", "node", "incarnation", "index", "term", MEMBERS]
    footer = []
    if others:
        footer += ["Make the others from the same file:", *(f"  {line}" for line in commands[:-1])]
    footer += [f"Set data_dir in the file of {node} to {directory}, then start it:", f"  {commands[-1]}"]
    session.render.show("SnapshotRestore", body, columns, footer=footer)
