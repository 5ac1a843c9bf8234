"""``fencepost dev``: a throw-away node for development."""

import asyncio
import os
import re
import shlex
import signal
import tempfile
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import click

from ....base.errors import ConfigurationError, FencepostError
from ....base.forks import handle_signal
from ....base.settings import parse_address
from ....raft.core.level import SUPPORTED_LEVEL
from ....server.config.cluster_files import CLIENT_PORT_OFFSET, HTTP_PORT_OFFSET, LOG_TABLE, client_address, node_tables
from ....server.config.definitions import check_definitions
from ....server.config.file import load
from ....server.config.settings import RECORDS_FILE, SECTIONS, NodeConfiguration
from ....sources.ownership import check_owner
from ....storage.directory.formatting import Identity
from ....storage.directory.identity import ensure_identity
from ....transport.address import is_loopback
from ...app import PATH, Session, UsageProblem, run_async, subcommand
from .dev_module import CHILD_VARIABLE, run_child, supervise
from .dev_sources import new_identity, prepare_sources
from .node import runner_of, serve
lazy from ....client.api import Client

DEFAULT_FILE = Path("resources.toml")
WATCH_S = 0.1

_SAMPLE = """\
[resources.ledger]
kind = "sqlite"
path = "ledger.db"
schema = "CREATE TABLE IF NOT EXISTS entries(account TEXT, cents INTEGER)"

[resources.ledger.effects.credit]
sql = "INSERT INTO entries VALUES (:account, :cents)"
"""
_PLACEHOLDER = '{"FIELD": "VALUE"}'
_SAMPLE_PAYLOAD = '{"account": "alice", "cents": 250}'


@subcommand(
    examples=("fencepost dev", "fencepost dev resources.toml --address 127.0.0.1:7005"),
    help="Run one node with the status page until SIGINT or SIGTERM, and create its sources' tables. Given "
    "MODULE:OUTBOX, it runs that Outbox, and restarts with its commands when the code changes. Given FILE, it takes "
    "[resources.…] and [sources.…] from it, and reloads when it changes. The default is resources.toml or, if there is "
    "none, a sample ledger. Without --data-dir, commands are forgotten when it stops, including unfinished ones; your "
    "databases are kept. With deliveries, it also runs a log. It logs only warnings and errors, unless you pass "
    "--verbose.",
)
@click.argument("path", metavar="[MODULE:OUTBOX|FILE]", type=PATH, required=False)
@click.option("--data-dir", metavar="DIR", type=PATH, help="Keep the commands here. Node.single can use it too.")
@click.option(
    "--address",
    default="127.0.0.1:7001",
    show_default=True,
    metavar="HOST:PORT",
    help=f"A loopback address. Clients use the port {CLIENT_PORT_OFFSET} above, and the page {HTTP_PORT_OFFSET} above.",
)
@click.option("--log", is_flag=True, help="Run a log of records, even without deliveries.")
def dev(session: Session, path: Path | None, data_dir: Path | None, address: str, log: bool) -> int:
    # Ignore environment variables meant for a real node. They could point the development node at real data or
    # resources.
    prefixes = tuple(f"FENCEPOST_{section.upper()}_" for section in SECTIONS)
    for name in [name for name in os.environ if name.startswith(prefixes)]:
        del os.environ[name]
    try:
        client_address(parse_address(address), HTTP_PORT_OFFSET)
        if not is_loopback(address):
            raise ValueError("this node has no TLS, so it listens only on loopback")
    except ValueError as error:
        raise UsageProblem(f"--address: {error}") from error
    kept = data_dir is not None
    announce = partial(_announce, session, address, data_dir)
    target = str(path) if path and re.fullmatch(r"\w[\w.]*:[\w.]+", str(path)) and not path.exists() else ""
    if target and CHILD_VARIABLE in os.environ:
        return run_child(
            session, target, address, kept, log, partial(announce, target, "restarts when the code changes")
        )
    with tempfile.TemporaryDirectory(prefix="fencepost-dev-", ignore_cleanup_errors=True) as folder:
        directory = (data_dir or Path(folder, "n1")).absolute()
        if target:
            return run_async(lambda: supervise(session, target, directory))
        definitions, payload = path or DEFAULT_FILE, _PLACEHOLDER
        if path is None and not DEFAULT_FILE.exists():
            definitions, payload = Path(folder, DEFAULT_FILE), _SAMPLE_PAYLOAD
            definitions.write_text(_SAMPLE, encoding="utf-8")
        with ensure_identity(directory, new_identity(kept=kept)) as identity:
            node_file = _write_node_file(Path(folder), address, definitions, identity, directory)
        node = DevNode(session, node_file, definitions, identity if data_dir else None, announce)
        if log or node.load().deliveries or (directory / RECORDS_FILE).exists():
            node_file.write_text(node_file.read_text(encoding="utf-8") + LOG_TABLE, encoding="utf-8")
        configuration = node.load()
        problems, warnings = check_definitions(configuration, strict=True)
        if problems:
            raise node.unusable(problems)
        for warning in warnings:
            session.render.warning(warning)
        return serve(session, configuration, lambda: node.run(configuration, payload))


def _write_node_file(folder: Path, address: str, definitions: Path, identity: Identity, data_dir: Path) -> Path:
    tables = node_tables(
        identity.cluster_id,
        identity.node_id,
        address,
        client_address(address),
        {},
        initial_level=SUPPORTED_LEVEL,
        http=client_address(address, HTTP_PORT_OFFSET),
        settings={"data_dir": str(data_dir)},
        shared=str(definitions.absolute()),
    )
    (folder / "n1.toml").write_text(tables, encoding="utf-8")
    return folder / "n1.toml"


class DevNode:
    def __init__(
        self,
        session: Session,
        node_file: Path,
        definitions: Path,
        identity: Identity | None,
        announce: Callable[..., None],
    ) -> None:
        self._identity = identity
        self._show = announce
        self._session = session
        self._node_file = node_file
        self._definitions = definitions
        self._loaded = self._read()

    def load(self) -> NodeConfiguration:
        """Load the configuration. Errors name the user's file, not the generated one."""
        try:
            return load(self._node_file, overrides=["node.log_level=warning"])
        except ConfigurationError as error:
            problems = [line.rpartition("node.definitions: ")[2] for line in error.tried]
            raise self.unusable(problems) from error

    def unusable(self, problems: list[str]) -> ConfigurationError:
        return ConfigurationError(f"{self._definitions} cannot be used", tried=problems)

    async def run(self, configuration: NodeConfiguration, payload: str) -> int:
        await self._prepare_sources(configuration)
        if self._identity is not None and not self._identity.needs_permission:
            # The directory is kept, and may have been overtaken.
            for source in configuration.sources.values():
                await check_owner(source, self._identity, configuration.node.data_dir)
        return await runner_of(configuration)(companion=lambda: self._watch_definitions(configuration, payload))

    async def _prepare_sources(self, configuration: NodeConfiguration) -> None:
        if self._identity is None or not self._identity.needs_permission:
            await prepare_sources(self._session, configuration.sources.values(), kept=self._identity is not None)

    async def _watch_definitions(self, configuration: NodeConfiguration, payload: str) -> None:
        """Print how to use the node, then reload it whenever the definitions change."""
        # A real node reloads on SIGHUP, but a development node should stop when its terminal closes.
        handle_signal(signal.SIGHUP, lambda: signal.raise_signal(signal.SIGTERM))
        self._announce(configuration, payload)
        previous = self._loaded
        while True:
            await asyncio.sleep(WATCH_S)
            current = self._read()
            # Reload only once two polls in a row see the same files, because an editor may be halfway through saving.
            if current == previous and current != self._loaded:
                self._loaded = current
                await self._reload(configuration)
            previous = current

    def _read(self) -> bytes | None:
        with suppress(OSError):
            return self._definitions.read_bytes()
        return None

    async def _reload(self, running: NodeConfiguration) -> None:
        render, endpoint = self._session.render, running.node.client
        try:
            wanted = self.load()
            if wanted.deliveries and running.log is None:
                raise ConfigurationError("deliveries need a log, so stop this node and start it again")
            await self._prepare_sources(wanted)
            async with Client([endpoint]) as client:
                await client.reload(endpoint)
        except FencepostError as error:
            reasons = "; ".join(error.tried) or error.message
            render.warning(f"{self._definitions} was not reloaded: {reasons}")
        else:
            render.notice(f"Reloaded {self._definitions}")

    def _announce(self, configuration: NodeConfiguration, payload: str) -> None:
        resources = configuration.resources
        follow_ups = {
            (target.resource, target.effect) for each in resources.values() for target in each.on_end.values()
        }
        effects = [(name, effect) for name in resources for effect in resources[name].effects]
        submissions = [["submit", *effect, payload] for effect in effects if effect not in follow_ups]
        more = [["record", "append", payload]] if configuration.log else submissions[:1]
        self._show(str(self._definitions), f"reloads when {self._definitions} changes", more)


def _announce(
    session: Session, address: str, data_dir: Path | None, definitions: str, on_change: str, more: list[list[str]]
) -> None:
    client, page = client_address(address), f"http://{client_address(address, HTTP_PORT_OFFSET)}/"
    found_by_default = client in session.settings.endpoints and not session.settings.cluster_id
    flags = [] if found_by_default else ["--endpoints", client]
    first = [shlex.join(["fencepost", *command, *flags]) for command in [["status"], *more]]
    node = f"A node with its commands in {data_dir}" if data_dir else "A throw-away node"
    lines = [
        f"{node} is running. It {on_change}.",
        f"Status page:  {page}",
        f"Clients:      {client}",
        "In another shell, try:",
        *(f"  {line}" for line in first),
    ]
    session.render.show_text("Dev", {"page": page, "client": client, "definitions": definitions, "next": first}, lines)
