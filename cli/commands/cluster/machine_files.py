"""``fencepost machine import|export``: an SQLite file into a new cluster, and out of a cluster or a backup."""

import os
import shlex
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import click

from ....base.errors import CheckFailed, ConfigurationError, SnapshotExists
from ....base.settings import parse_name
from ....base.token import FIRST_INCARNATION
from ....machines.sqlite.pragmas import Pragmas, as_argument, parse
from ....machines.sqlite.statements import fingerprint
from ....machines.sqlite.transfer.advice import KEYS, STATE_KEYS
from ....machines.sqlite.transfer.backups import check_target, export, extract
from ....machines.sqlite.transfer.importing import Import, first_contents, first_label
from ....machines.sqlite.transfer.original import Original
from ....machines.sqlite.transfer.room import usual_folders, work_folder, working
from ....machines.sqlite.transfer.survey import Finding
from ....raft.core.configuration import Configuration
from ....storage.backup.paths import open_backup
from ....storage.backup.restore import NewDirectory, restored_configuration
from ....transport.wire.history import import_origin
from ...app import PATH, Session, UsageProblem, dry_run_option, subcommand
from ...offline import read_contents
from ..parameters import incarnation_option
from .init import parse_nodes
from .snapshot import SAVE_TIMEOUT_S, load_on_connect, on_connect_option, open_saved

# -- import -----------------------------------------------------------------------------------------


@subcommand(
    "import",
    examples=(
        "fencepost machine import shop.db --dry-run --schema schema.sql",
        "fencepost machine import shop.db data --cluster-id shop --node n1 --nodes n1=127.0.0.1:7001,n2=127.0.0.1:7002",
    ),
    help="Create one node's data directory, whose SqliteMachine begins with the rows of FILE. Repeat for every node, "
    "with the same file and the same --nodes. It first lists what cannot be replicated; exit code 8 if that rules the "
    "import out. FILE is never changed, and must not be in use. DIR must be empty or missing, and needs room for "
    "FILE twice.",
)
@click.argument("file", metavar="FILE", type=click.Path(path_type=Path, readable=False))
@click.argument("directory", metavar="[DIR]", type=PATH, required=False)
@click.option("--cluster-id", metavar="ID", help="The cluster_id of the program's settings.")
@click.option("--node", metavar="ID", help="The node whose directory this is.")
@click.option("--nodes", metavar="ID=HOST:PORT,…", help="All voters and their peer addresses. Default: only this node.")
@click.option("--schema", metavar="FILE", type=PATH, help="Write the program's schema here, also in a dry run.")
@click.option(
    "--pragma",
    metavar="NAME=VALUE",
    multiple=True,
    help="A pragma of the program's SqliteMachine, such as foreign_keys=off. Repeat it for each. foreign_keys must be "
    "stated if a key has an action, such as ON DELETE CASCADE.",
)
@on_connect_option
@incarnation_option
@click.option(
    "--force", is_flag=True, help="Accept what only makes some proposals fail, such as random() in a default."
)
@dry_run_option
def import_(session: Session, file: Path, directory: Path | None, dry_run: bool, **options: Any) -> None:
    session.log_to_stderr("warning")
    configuration = None if dry_run else _founders(directory, options)
    pragmas = _parse_pragmas(options["pragma"])
    hook, original = load_on_connect(options["on_connect"]), Original(file)
    with ExitStack() as stack:
        new = None if directory is None or dry_run else stack.enter_context(NewDirectory(directory))
        found = Import(original, hook, (lambda size: new.work_folder()) if new else _elsewhere(stack), pragmas)
        body: dict[str, Any] = {"file": str(file), "sha256": found.digest, "schema": found.schema}
        body |= {"findings": _listed(session, found.findings), "dry_run": dry_run, "directory": None, "next": []}
        if refusal := _refusal(found, file, force=options["force"]):
            session.render.show_text("MachineImport", body, ())
            raise refusal
        if options["schema"]:
            _write_schema(options["schema"], found)
        if new is None or configuration is None:
            session.render.show_text("MachineImport", body, [f"{file} can be imported; no cluster was founded"])
            return
        (path, late), label = found.write_file(), first_label(configuration)
        for note in late:
            session.render.warning(note)
        made = new.found(
            label,
            first_contents(path),
            cluster_id=options["cluster_id"],
            incarnation=options["incarnation"] or FIRST_INCARNATION + 1,
            node_id=options["node"],
            origin=import_origin(found.origin),
            read_state=lambda contents: read_contents(contents, label.last_index),
        )
    identity = made.identity
    others = [_command(file, other, options) for other in configuration.members if other != identity.node_id]
    body |= {"directory": str(made.path), "cluster_id": identity.cluster_id, "node": identity.node_id}
    body |= {"incarnation": identity.incarnation, "next": others}
    line = f"imported {file} into {directory}, for node {identity.node_id} of cluster {identity.cluster_id}"
    steps = _next_steps(file, others, identity.incarnation, found.pragmas, options)
    session.render.show_text("MachineImport", body, [line, *steps])


def _parse_pragmas(given: tuple[str, ...]) -> Pragmas:
    pragmas: dict[str, bool] = {}
    for name, _, value in (each.partition("=") for words in given for each in words.split(",")):
        try:
            [(name, is_on)] = parse({name: value}).items()
        except ConfigurationError as error:
            raise UsageProblem(f"--pragma: {error.message}; nothing was written", next_step=error.next_step) from error
        if pragmas.setdefault(name, is_on) != is_on:
            raise UsageProblem(f"--pragma: {name} is both on and off; nothing was written")
    return pragmas


def _founders(directory: Path | None, options: dict[str, Any]) -> Configuration:
    needed = {"DIR": directory, "--cluster-id": options["cluster_id"], "--node": options["node"]}
    if missing := [name for name, value in needed.items() if not value]:
        raise UsageProblem(
            f"an import needs {', '.join(missing)}; nothing was written",
            next_step="give the data_dir, cluster_id and node_id of the program's settings, or add --dry-run",
        )
    try:
        parse_name(options["cluster_id"])
        node = parse_name(options["node"])
    except ValueError as error:
        raise UsageProblem(f"--cluster-id or --node: {error}; nothing was written") from error
    members = parse_nodes(options["nodes"]) if options["nodes"] else {node: ""}
    if node not in members:
        raise UsageProblem(f"--nodes lacks {node}; nothing was written", next_step="list every node, also this one")
    return restored_configuration(Configuration(()), members)


def _elsewhere(stack: ExitStack) -> Callable[[int], Path]:
    return lambda size: stack.enter_context(work_folder([*usual_folders(), Path()], size))


def _listed(session: Session, findings: list[Finding]) -> list[dict[str, str]]:
    """A person sees them at once, because the copying can take long."""
    for each in findings if session.render.format == "table" else ():
        session.render.line(f"{each.severity}: {each.where}: {each.what}")
    return [each._asdict() for each in findings]


def _refusal(found: Import, file: Path, *, force: bool) -> CheckFailed | None:
    if any((each.severity, each.where) == ("error", f"pragma {KEYS}") for each in found.findings):
        # Ask this first, because some of the other findings hold only with foreign keys on.
        question = f"say whether the program of {file} has foreign keys on; nothing was written"
        return CheckFailed(question, next_step=STATE_KEYS)
    severities = {each.severity for each in found.findings}
    remedy = "correct a copy of the database, and import that"
    if "error" in severities:
        return CheckFailed(f"{file} cannot be replicated as it is; nothing was written", next_step=remedy)
    if "rejects" in severities and not force:
        remedy += "; or add --force, and correct what remains in a migration"
        return CheckFailed(f"the schema of {file} would make proposals fail; nothing was written", next_step=remedy)
    return None


def _write_schema(path: Path, found: Import) -> None:
    accepted = fingerprint(found.schema), fingerprint(found.reworded)
    with working(f"writing {path}", path.absolute().parent):
        if not path.exists():
            path.write_bytes(found.schema.encode())
        elif not path.is_file() or fingerprint(path.read_bytes().decode(errors="replace")) not in accepted:
            raise SnapshotExists(f"{path} holds something else; nothing was written", next_step="name another file")


def _command(file: Path, node: str, options: dict[str, Any]) -> str:
    words = [f"./{file}" if str(file).startswith("-") else str(file), f"DIR-of-{node}", "--node", node]
    for name in ("cluster_id", "nodes", "on_connect", "incarnation"):
        words += [f"--{name.replace('_', '-')}", str(options[name])] if options[name] else []
    words += _pragma_words(options)
    return shlex.join(["fencepost", "machine", "import", *words, *["--force"] * options["force"]])


def _pragma_words(options: dict[str, Any]) -> list[str]:
    return [word for each in options["pragma"] for word in ("--pragma", each)]


def _next_steps(
    file: Path, others: list[str], incarnation: int, pragmas: Pragmas, options: dict[str, Any]
) -> list[str]:
    if others:
        lines = ["Make the others from the same file:", *(f"  {line}" for line in others)]
    else:
        lines = [f"{options['node']} is the only member. To begin with several, give every import the same --nodes."]
    if not (schema := options["schema"]):
        schema = "schema.sql"
        words = [str(file), "--dry-run", "--schema", schema, *_pragma_words(options), *["--force"] * options["force"]]
        words += ["--on-connect", options["on_connect"]] if options["on_connect"] else []
        lines += ["Write the schema:", f"  fencepost machine import {shlex.join(words)}"]
    return [
        *lines,
        f"Start your program with bootstrap=False. Give its SqliteMachine a new path, and {schema} as the schema.",
        *[f"Give it {as_argument(pragmas)} too."] * bool(pragmas),
        f"A node that you add later needs join=True and incarnation={incarnation}.",
    ]


# -- export -----------------------------------------------------------------------------------------


@subcommand(
    "export",
    examples=("fencepost machine export shop.db", "fencepost machine export monday.db --backup monday.snapshot"),
    help="Write the database of a SqliteMachine as a plain SQLite file, without fencepost's tables and without traces "
    "of deleted rows. From a running cluster, it includes every proposal acknowledged before the call. OUT appears "
    "only once it is complete, and its folder needs room for the database twice. Exit code 8 if the database is "
    "damaged.",
)
@click.argument("out", metavar="OUT", type=click.Path(path_type=Path, readable=False))
@click.option("--backup", metavar="FILE", help="Read this saved snapshot, or - for standard input, and ask no node.")
@click.option("--from", "source", metavar="HOST:PORT", help="The client address of the node to ask.")
@on_connect_option
@click.option("--force", is_flag=True, help="Replace OUT if it exists.")
def export_(
    session: Session, out: Path, backup: str | None, source: str | None, on_connect: str | None, force: bool
) -> None:
    target, hook = Path(os.path.realpath(out)), load_on_connect(on_connect)
    if backup and (source or Path(os.path.realpath(backup)) == target):
        raise UsageProblem(f"--backup cannot be {'combined with --from' if source else 'OUT'}; nothing was written")
    if str(out) == "-":
        raise UsageProblem("a database cannot be written to standard output", next_step="name a file")
    check_target(target, overwrite=force)
    with work_folder([target.parent], 0) as folder:
        if backup:
            disk, file = open_saved(backup)
            copy = extract(disk, file, folder)
        else:
            saved = folder / "backup"
            session.run(lambda client: client.backup(saved, endpoint=source), timeout_s=SAVE_TIMEOUT_S)
            with open_backup(saved) as (disk, file):
                copy = extract(disk, file, folder)
            saved.unlink()
            file = file._replace(path=Path(f"the state of node {file.label.node_id}"))
        notes = export(copy, file, target, hook, overwrite=force)
    for note in notes:
        session.render.warning(note)
    label = file.label
    body = {"file": str(target), "cluster_id": label.cluster_id, "incarnation": label.incarnation}
    body |= {"node": label.node_id, "index": label.snapshot.last_index, "size_bytes": target.stat().st_size}
    columns = ["file", "cluster=cluster_id", "incarnation", "from=node", "index", "bytes=size_bytes"]
    session.render.show("MachineExport", {**body, "unchecked": notes}, columns)
