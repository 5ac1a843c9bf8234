"""``fencepost node init|start|check-config``."""

import sys
import threading
from collections.abc import Awaitable, Callable, Mapping
from contextlib import redirect_stdout
from functools import partial
from pathlib import Path
from typing import Any

import click

from ....base.errors import ConfigurationError, StorageError
from ....base.settings import format_duration
from ....server.config.definitions import check_definitions
from ....server.config.file import NO_NODE, invalid, load, without_file
from ....server.config.listening import Listening
from ....server.config.settings import NodeConfiguration, definitions_digest
from ....server.config.tls import load_tls
from ....server.process.telemetry import exporting_spans
from ....sources.shortfall import table_warnings
from ....storage.directory.formatting import IDENTITY, Identity
from ....storage.directory.identity import create_directory
from ....storage.reader import load_identity
from ...app import PATH, Session, run_async, schedule_exit, start_wait, subcommand
from ...output import Column, Columns
from .upgrade_steps import upgrade_steps
lazy from ....application.outbox import Outbox
lazy from ....application.web_servers import loading_for_a_tool
lazy from ....application.worker.serving import load_outbox
lazy from ....embedded.dedicated import start_with_log
lazy from ....server.process.dedicated import run_node

_config = click.option(
    "--config",
    "path",
    required=True,
    envvar="FENCEPOST_CONFIG",
    metavar="FILE",
    type=PATH,
    help="The node's TOML file.",
)
_overrides = click.option(
    "--set", "overrides", multiple=True, metavar="SECTION.KEY=VALUE", help="Override one setting of the file."
)


@subcommand(
    examples=(
        "fencepost node init --config n1.toml",
        "fencepost node init --config n1.toml --set node.data_dir=volumes/n1",
    ),
    help="Make the empty data directory of one node of a new cluster. A node needs this once if cluster.bootstrap is "
    "false, which keeps a restart on an empty disk from founding the cluster again. Never run it for a node that has "
    "lost its data.",
)
@_config
@_overrides
def init(session: Session, path: Path, overrides: tuple[str, ...]) -> None:
    session.log_to_stderr("warning")
    configuration = load(path, overrides=overrides)
    cluster, node = configuration.cluster, configuration.node
    made = create_directory(
        node.data_dir,
        cluster_id=cluster.id,
        node_id=node.id,
        voters=configuration.voters,
        incarnation=cluster.incarnation,
    )
    body = {"directory": str(node.data_dir), "cluster_id": cluster.id, "node": node.id, "instance_id": made.instance_id}
    session.render.show("NodeInit", body, ["directory", "cluster=cluster_id", "node"])


@subcommand(
    examples=(
        "fencepost node start --config n1.toml",
        "fencepost node start --config n1.toml --set raft.election_timeout=2s",
    ),
    help="Run one node until SIGINT or SIGTERM, with a log of records if its file has [log]. Its messages go to "
    "stderr: pretty on a terminal, JSON lines otherwise.",
    handles_hangup=True,
)
@_config
@_overrides
@start_wait
def start(session: Session, path: Path, overrides: tuple[str, ...], start_wait_s: float | None) -> int:
    configuration = load(path, overrides=overrides)
    run_node = runner_of(configuration)
    return serve(session, configuration, lambda: run_node(start_wait_s=start_wait_s))


def runner_of(configuration: NodeConfiguration) -> Callable[..., Awaitable[int]]:
    """``run_node`` for this configuration. Only a node with a log loads the modules of one."""
    if configuration.log is None:
        return partial(run_node, configuration)
    return partial(run_node, configuration, start_with_log)


def serve(session: Session, configuration: NodeConfiguration, run_node: Callable[[], Awaitable[int]]) -> int:
    """Run a node in this process until it stops, and return the exit code."""
    session.log_to_stderr(configuration.node.log_level, server=True)
    # A hung effect thread or disk must not keep the process from exiting.
    ends: list[threading.Timer] = []

    async def run() -> int:
        code = 1
        try:
            code = await run_node()
            return code
        finally:
            ends.append(schedule_exit(code))

    try:
        with exporting_spans():
            return run_async(run, on_uvloop=True)
    finally:
        for end in ends:
            end.cancel()


@subcommand(
    examples=("fencepost node check-config n1.toml", "fencepost node check-config n1.toml -o json"),
    help="Check a node's configuration file without starting anything: every problem with its line, and whether "
    "the SQL of each effect is valid, handlers can be imported, and the data directory is this node's. It also reads "
    "the sources' databases, and warns of a missing table or grant. Until `cluster upgrade`, it names the steps of "
    "the upgrade. FILE may also be the definitions that nodes share, or the data directory of a node that has no file.",
)
@click.argument("file", metavar="[FILE]", type=PATH, required=False)
@click.option(
    "--config", envvar="FENCEPOST_CONFIG", metavar="FILE", type=PATH, help="The file, as node start takes it."
)
@_overrides
@click.option("--strict", is_flag=True, help="Also fail if a handler, library or secret is missing on this machine.")
@click.option("--outbox", "target", metavar="MODULE:OUTBOX", help="Also check the outbox of the node's program.")
def check_config(
    session: Session,
    file: Path | None,
    config: Path | None,
    overrides: tuple[str, ...],
    strict: bool,
    target: str | None,
) -> None:
    is_typed = click.get_current_context().get_parameter_source("config") is click.core.ParameterSource.COMMANDLINE
    path = file or config
    if path is None or (is_typed and path != config):
        raise click.UsageError("give one file, as FILE or with --config")
    render = session.render
    problems: list[str] = []
    configuration = _configuration_of(path, overrides, problems)
    outbox = _outbox_of(target, problems)
    more, warnings = check_definitions(configuration, strict=strict)
    problems += more
    listening = Listening(configuration, lambda: configuration.peers, None)
    problems += run_async(listening.rehearse)
    warnings += listening.problems().values()
    sources = {**configuration.sources, **(outbox._source_settings() if outbox else {})}
    warnings += run_async(lambda: table_warnings(sources.values(), problems))
    if identity := run_async(lambda: _check_directory(configuration, problems)):
        warnings += upgrade_steps(identity)
    if not problems and (tls := load_tls(configuration, revoked=lambda certificate: False)):
        warnings += tls.status().warnings
    for warning in warnings:
        render.warning(warning)
    if problems:
        raise invalid(path, list(dict.fromkeys(problems)))
    body = _describe(configuration)
    if configuration.node.id == NO_NODE:
        body = {key: body[key] for key in ("resources", "deliveries", "definitions_digest") if key in body}
    elif path.is_dir():
        body = {key: body[key] for key in ("cluster", "node", "data_dir")}
    columns: Columns = [Column(key, _voters) if key == "voters" else key for key in body if key != "join"]
    if render.format == "table":
        render.line(f"{path}: ok")
    render.show("NodeConfiguration", body, columns)


def _voters(row: Mapping[str, Any]) -> str:
    return "none: it waits to be added to its cluster" if row["join"] else " ".join(row["voters"])


def _configuration_of(path: Path, overrides: tuple[str, ...], problems: list[str]) -> NodeConfiguration:
    if not (path / IDENTITY).exists():
        return load(path, overrides=overrides, or_shared=True, problems=problems)
    identity = run_async(lambda: load_identity(path))
    return without_file(path, identity.cluster_id, identity.node_id)


def _outbox_of(target: str | None, problems: list[str]) -> Outbox | None:
    if target is None:
        return None
    try:
        with loading_for_a_tool(), redirect_stdout(sys.stderr):
            return load_outbox(target, needs_handlers=False)
    except ConfigurationError as error:
        problems.append(f"{error.message}; {error.next_step}")
        return None


async def _check_directory(configuration: NodeConfiguration, problems: list[str]) -> Identity | None:
    """The identity of the data directory, if that exists and belongs to this node."""
    path = configuration.node.data_dir
    if not (path / IDENTITY).exists():
        return None
    try:
        identity = await load_identity(path)
    except (StorageError, OSError) as error:
        problems.append(f"node.data_dir: {error}")
        return None
    if (identity.cluster_id, identity.node_id) == (configuration.cluster.id, configuration.node.id):
        return identity
    problems.append(
        f"node.data_dir: {path} belongs to node {identity.node_id} of cluster {identity.cluster_id}, "
        f"but this file is for node {configuration.node.id} of cluster {configuration.cluster.id}"
    )
    return None


def _describe(configuration: NodeConfiguration) -> dict[str, Any]:
    resources = {
        name: {
            "kind": resource.kind,
            "guarantee": resource.guarantee.value,
            "effects": sorted(resource.effects),
            **{key: str(path) for key, path in resource.paths().items()},
        }
        for name, resource in configuration.resources.items()
    }
    log = configuration.log
    deliveries = {name: f"{each.resource}.{each.effect}" for name, each in configuration.deliveries.items()}
    return {
        "cluster": configuration.cluster.id,
        "node": configuration.node.id,
        "voters": list(configuration.voters),
        "join": configuration.cluster.join,
        "peer": configuration.node.peer,
        "client": configuration.node.client,
        "data_dir": str(configuration.node.data_dir),
        **({"log": str(log.path_in(configuration.node.data_dir))} if log else {}),
        "heartbeat": format_duration(configuration.raft.heartbeat_ns),
        "election_timeout": format_duration(configuration.raft.election_timeout_ns),
        "resources": resources,
        **({"deliveries": deliveries} if deliveries else {}),
        "definitions_digest": definitions_digest(configuration),
    }
