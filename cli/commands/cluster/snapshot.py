"""``fencepost snapshot save|inspect|restore``: backups."""

import importlib
import os
import shlex
import sys
from contextlib import closing, redirect_stdout, suppress
from functools import reduce
from pathlib import Path
from typing import IO, Any, cast

import click

from ....base.errors import ConfigurationError
from ....client.backup import Backup, backup_of, new_label
from ....machines.sqlite.preparing import OnConnect
from ....machines.sqlite.transfer.backups import check_database
from ....storage.backup.files import BackupFile, BackupLabel, verified_backup
from ....storage.backup.paths import BackupWriter, is_stream, open_backup, open_stream, sync_if_regular
from ....storage.backup.restore import drill_configuration, restore_directory, restored_configuration
from ....storage.disk import Disk
from ....storage.failures import disk_errors
from ...app import PATH, Session, UsageProblem, subcommand
from ...offline import MEMBERS, committed_state, counts_of, label_json, read_contents
from ...output import Column, Columns
from ...restore_warnings import restore_warnings, start_alone
from ..parameters import data_dir_option, incarnation_option
from .holding import RELEASE_COMMANDS, hold_option, until_release
from .init import parse_nodes

SAVE_TIMEOUT_S = 30.0
"""The timeout for each call to the node. Saving a large snapshot takes many calls."""
_APPLICATION = "the application's own: {size_bytes:,} bytes"
_CHECKED = {
    (True, False): "passes the integrity check",
    (True, True): "passes the integrity check, as far as it could be checked",
    (False, True): "not verified",
}

on_connect_option = click.option(
    "--on-connect", metavar="MODULE:NAME", help="The program's on_connect, if the schema needs what that adds."
)


def load_on_connect(target: str | None) -> OnConnect | None:
    """Import ``module:name``, also from the current directory."""
    if target is None:
        return None
    module, _, name = target.partition(":")
    sys.path.insert(0, os.getcwd())
    try:
        hook: Any = reduce(getattr, name.split("."), importlib.import_module(module))
    except Exception as error:
        raise ConfigurationError(
            f"{target} cannot be imported: {type(error).__name__}: {error}",
            next_step="write it like shop.database:on_connect, and check the current directory and PYTHONPATH",
        ) from error
    return cast("OnConnect", hook)


# -- save -------------------------------------------------------------------------------------------


@subcommand(
    examples=(
        "fencepost snapshot save monday.snapshot",
        "fencepost snapshot save tuesday.snapshot --data-dir n1",
    ),
    help="Save a consistent snapshot of a running cluster. It includes every command acknowledged before the call, "
    "also with --from. With --data-dir it is read from disk and holds what that node knew to be committed; "
    "proposals of an application's own state machine need a running node. FILE appears only once it is complete. "
    "With - it goes to standard output, and the summary to standard error. A pipe or descriptor is written in place. "
    "Resource databases are not included: back them up afterwards.",
)
@click.argument("file", metavar="FILE", type=click.Path(readable=False))
@click.option("--from", "source", metavar="HOST:PORT", help="The client address of the node to ask.")
@data_dir_option
@click.option("--force", is_flag=True, help="Replace FILE if it exists.")
def save(session: Session, file: str, source: str | None, data_dir: Path | None, force: bool) -> None:
    if source and data_dir:
        raise UsageProblem("--from and --data-dir cannot be combined; nothing was written")
    to_stdout = _is_stdout(file)
    target = _stdout() if to_stdout else _target(Path(file), force)
    if data_dir is None:
        saved = session.run(
            lambda client: client.backup(target, overwrite=force, endpoint=source), timeout_s=SAVE_TIMEOUT_S
        )
    else:
        saved = _save_offline(session, target, data_dir, force)
    if not isinstance(target, Path):
        with disk_errors("syncing", Path("/dev/stdout" if to_stdout else file)):
            sync_if_regular(target)
    with redirect_stdout(sys.stderr if to_stdout else sys.stdout):
        path = saved.path if isinstance(target, Path) else Path(file)
        session.render.show("SnapshotSave", backup_json(path, saved._label), _COLUMNS)


def _is_stdout(file: str) -> bool:
    """Whether the file name means standard output. That includes /dev/stdout, /dev/fd/1 and links to them."""
    with suppress(OSError):
        return file == "-" or (is_stream(Path(file)) and os.path.samestat(os.stat(file), os.fstat(1)))
    return False


def _stdout() -> IO[bytes]:
    if sys.stdout is None:
        raise UsageProblem("standard output is closed; nothing was written")
    return _not_a_terminal(sys.stdout.buffer, "> FILE")


def _target(file: Path, force: bool) -> Path | IO[bytes]:
    """The path to save to, or an open stream if it is a pipe or device.

    Opening a pipe waits for its reader, so it is done here on the main thread, where Ctrl-C can interrupt it.
    """
    with disk_errors("opening", file):
        if not is_stream(file):
            return file
        stream = click.get_current_context().with_resource(open_stream(file, overwrite=force))
    return _not_a_terminal(stream, "> FILE")


def _not_a_terminal(stream: IO[bytes], redirection: str) -> IO[bytes]:
    if stream.isatty():
        raise UsageProblem(
            "a snapshot is binary data and cannot pass through a terminal",
            next_step=f"use a pipe, or add {redirection}",
        )
    return stream


def _save_offline(session: Session, target: Path | IO[bytes], data_dir: Path, force: bool) -> Backup:
    with closing(BackupWriter(target, overwrite=force)) as writer:
        identity, state = committed_state(data_dir)
        writer.begin(new_label(identity.cluster_id, identity.incarnation, identity.node_id, state.label))
        for chunk in state.contents:
            writer.append(chunk)
        saved = backup_of(writer.publish())
    if state.last_index > state.label.last_index:
        session.render.warning(
            f"the log of {data_dir} continues to index {state.last_index}; everything after index "
            f"{state.label.last_index} was not known to be committed there, and is not in the file"
        )
    return saved


def open_saved(file: str) -> tuple[Disk, BackupFile]:
    """Open a backup file, or standard input for ``-``. It stays open until the subcommand ends."""
    source = _not_a_terminal(sys.stdin.buffer, "< FILE") if file == "-" else Path(file)
    return click.get_current_context().with_resource(open_backup(source))


def backup_json(path: Path, label: BackupLabel) -> dict[str, Any]:
    return {
        "file": str(path),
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
    help="Verify a saved snapshot, and show its cluster, time, members and command counts. The database of a "
    "SqliteMachine gets SQLite's integrity check, for which a large one is copied to TMPDIR or beside FILE. Other "
    "machines' states are only checksummed. FILE may be a pipe, or - for standard "
    "input. Exit code 8 if the file is damaged.",
)
@click.argument("file", metavar="FILE", type=click.Path())
@on_connect_option
def inspect(session: Session, file: str, on_connect: str | None) -> None:
    hook = load_on_connect(on_connect)
    disk, found = open_saved(file)
    machine, application = read_contents(verified_backup(disk, found), found.label.snapshot.last_index)
    commands = counts_of(machine)
    database = check_database(disk, found, hook) if application.summary else None
    for note in database.unchecked if database else ():
        session.render.warning(note)
    body = {
        **backup_json(found.path, found.label),
        "verified": database is None or database.is_conclusive,
        "commands": commands,
        "state_machine": application.summary,
        "database": database and {"unchecked": database.unchecked},
    }
    columns: Columns = [
        *_COLUMNS,
        "verified",
        Column.fixed("state machine", application.summary and _APPLICATION.format(**application.summary)),
        Column.fixed("database", database and _CHECKED[database.is_conclusive, bool(database.unchecked)]),
        *(Column.fixed(f"commands of {name}", _tally(counts)) for name, counts in commands.items()),
    ]
    session.render.show(
        "SnapshotInspect", body, columns, footer=() if commands or application.summary else ["it contains no commands"]
    )


def _tally(counts: dict[str, int]) -> str:
    return ", ".join(f"{number:,} {state}" for state, number in counts.items())


# -- restore ----------------------------------------------------------------------------------------

_WITH_MACHINE = (
    "The backup has a state machine. If the node's file has [log], use `fencepost node start`; otherwise only your own "
    "program can run this node. If the machine keeps files outside the data directory, such as an SQLite database and "
    "its side files, move them away first."
)


@subcommand(
    examples=(
        "fencepost snapshot restore backup.snapshot restored-n1 --node n1",
        "fencepost snapshot restore backup.snapshot new --node n1 --nodes n1=127.0.0.1:7001,n2=127.0.0.1:7002",
    ),
    help="Create one node's data directory from a saved snapshot. Repeat for every node, with the same file and the "
    "same --nodes. The cluster starts a new incarnation, so its nodes and resources refuse any surviving old "
    "node. FILE may be a pipe, or - for standard input. DIR must be empty or missing. "
    "The restored cluster is held: it executes and claims nothing until 'cluster release'.",
)
@click.argument("file", metavar="FILE", type=click.Path())
@click.argument("directory", metavar="DIR", type=PATH)
@click.option("--node", metavar="ID", help="The node whose directory this is, if the cluster has several.")
@click.option(
    "--nodes", metavar="ID=HOST:PORT,…", help="The voters of the restored cluster. Default: the members of the file."
)
@incarnation_option
@hold_option
@click.option("--drill", is_flag=True, help="Use no resource or source until 'cluster allow' names it.")
@click.option("--yes", is_flag=True, help="Has no effect, because a restore asks nothing.")
def restore(
    session: Session,
    file: str,
    directory: Path,
    node: str | None,
    nodes: str | None,
    incarnation: int | None,
    hold: bool,
    drill: bool,
    yes: bool,
) -> None:
    session.log_to_stderr("warning")
    if hold and drill:
        raise UsageProblem(
            "--hold and --drill cannot be combined; nothing was written",
            next_step="leave out --drill to replace a cluster, or --hold to rehearse that",
        )
    disk, found = open_saved(file)
    members = None if nodes is None else parse_nodes(nodes)
    configuration = (drill_configuration if drill else restored_configuration)(
        found.label.snapshot.configuration, members
    )
    if node is None:
        node, *rest = configuration.members
        if rest:
            raise UsageProblem(
                f"the cluster has the members {', '.join(configuration.members)}; nothing was written",
                next_step="say whose directory this is with --node ID",
            )
    outbox, application = read_contents(verified_backup(disk, found), found.label.snapshot.last_index)
    inherited = restore_warnings(outbox)
    for warning in inherited.lines:
        session.render.warning(warning)
    made = restore_directory(
        directory,
        found,
        node_id=node,
        configuration=configuration,
        incarnation=found.label.incarnation + 1 if incarnation is None else incarnation,
        drill=drill,
        disk=disk,
        read_state=lambda contents: read_contents(contents, found.label.snapshot.last_index),
    )
    others = [other for other in configuration.members if other != node]
    options = [*(["--nodes", nodes] if nodes else []), *(["--incarnation", str(incarnation)] if incarnation else [])]
    options += ["--drill"] * drill
    source = f"./{file}" if file.startswith("-") and file != "-" else file
    commands = [
        shlex.join(["fencepost", "snapshot", "restore", source, f"DIR-of-{other}", "--node", other, *options])
        for other in others
    ]
    start = [] if application.summary else ["fencepost node start --config FILE"]
    body = {
        "directory": str(made.path),
        "cluster_id": made.identity.cluster_id,
        "node": node,
        "incarnation": made.identity.incarnation,
        "drill": drill,
        "hold": not drill,
        "instance_id": made.identity.instance_id,
        **label_json(made.snapshot),
        "uncertain": inherited.uncertain,
        "warnings": inherited.lines,
        "next": [*commands, *start, *(() if drill else RELEASE_COMMANDS)],
    }
    columns: Columns = ["directory", "cluster=cluster_id", "node", "incarnation", "index", "term", MEMBERS]
    footer = [start_alone(directory)]
    if others:
        footer = ["Make the others from the same file:", *(f"  {line}" for line in commands)]
        footer.append(f"Set data_dir in the file of {node} to {directory}, then start it{':' if start else '.'}")
        footer += [f"  {line}" for line in start]
    if application.summary:
        footer.append(_WITH_MACHINE)
    if drill:
        footer.append("The drill uses no resource or source until you name it:  fencepost cluster allow NAME...")
    else:
        footer += until_release()
    session.render.show("SnapshotRestore", body, columns, footer=footer)
