"""``fencepost member config``: the configuration file for a new node of a running cluster."""

from __future__ import annotations

import os
import re
import shlex
import tomllib
from contextlib import suppress
from pathlib import Path

import click

from ...raft.core.errors import ConfigurationError
from ...raft.settings import parse_address, read_file_text
from ...runtime.cluster_files import (
    CLIENT_PORT_OFFSET,
    HTTP_PORT_OFFSET,
    client_address,
    node_tables,
    tls_like,
    write_new,
)
from ...runtime.config import NodeConfiguration
from ...runtime.config_file import load
from ...transport.address import dialable
from ..app import PATH, Session, UsageProblem, subcommand
from .member import check_new_node, members_of

OWN_TABLES = frozenset({"cluster", "node", "peers", "tls"})
"""The TOML tables that differ between nodes. The rest of the file is copied verbatim, with comments."""

_HEADER = re.compile(r"\s*\[\[?\s*(?P<first>[A-Za-z0-9_-]+|\"[^\"]*\")[^\n]*")


@subcommand(
    examples=(
        "fencepost member config n4 127.0.0.1:7004 --like n1.toml --out n4.toml",
        "fencepost member config n5 127.0.0.1:7005 --like n1.toml --client 127.0.0.1:8105 --out n5.toml",
    ),
    short_help="Write the configuration file of a new node.",
    help="Write the configuration file for a new node. Resources, timeouts and limits are copied from --like; the "
    "peers come from the running cluster. Once started, the node waits for `fencepost member add`. Nothing is "
    "overwritten.",
)
@click.argument("node")
@click.argument("address", metavar="HOST:PORT")
@click.option("--like", required=True, metavar="FILE", type=PATH, help="An existing node's file.")
@click.option("--out", required=True, metavar="FILE", type=PATH, help="The file to write.")
@click.option(
    "--client", metavar="HOST:PORT", help=f"Where clients reach it. Default: the port {CLIENT_PORT_OFFSET} above."
)
def config(session: Session, node: str, address: str, like: Path, out: Path, client: str | None) -> None:
    check_new_node(node, address)
    try:
        clients = client_address(address) if client is None else parse_address(client)
    except ValueError as error:
        raise UsageProblem(f"--client: {error}; nothing was written") from error
    example = load(like, environment={})
    listed = session.run(members_of)
    members, incarnation = listed.members, listed.incarnation
    known = {example.node.id: example.node.peer, **example.peers}
    peers = {row.node: dialable(row.address) or dialable(known.get(row.node, "")) for row in members}
    if node in peers:
        raise UsageProblem(f"{node} is a member already; nothing was written", next_step="fencepost member list")
    for taken in (address, clients):
        owner = next((each for each, at in peers.items() if at == taken), "")
        if owner:
            raise UsageProblem(f"{taken} is the address of {owner}; nothing was written")
    if address == clients:
        raise UsageProblem(f"{address} cannot serve both peers and clients; nothing was written")
    reached = {each: at for each, at in peers.items() if at}
    http = ""
    with suppress(ValueError):
        if example.tls.enabled and example.node.http == client_address(example.node.peer, HTTP_PORT_OFFSET):
            # Choose the HTTP port in the same way as cluster init --tls.
            http = client_address(address, HTTP_PORT_OFFSET)
    shared = example.node.definitions
    own = node_tables(
        example.cluster.id,
        node,
        address,
        clients,
        reached,
        join=True,
        incarnation=incarnation,
        http="" if http == clients else http,
        insecure=example.node.insecure,
        shared="" if shared is None else str(shared) if shared.is_absolute() else os.path.relpath(shared, out.parent),
    )
    tls, certificates, issue = tls_like(example.tls, node, (address, clients), out.parent)
    write_new(out.parent, {out: own + tls + shared_tables(example.source), **certificates})
    for member in sorted(peers.keys() - reached.keys()):
        session.render.warning(f"no address of {member} is known, so {node} waits for it to connect; add it to [peers]")
    for warning in _moved(example, out):
        session.render.warning(warning)
    start = f"fencepost node start --config {shlex.quote(str(out))}"
    body = {"node": node, "file": str(out), "next": [*issue, start, f"fencepost member add {node} {address}"]}
    lines = [
        f"wrote {', '.join(map(str, [out, *certificates]))}. Start the node, then add it:",
        *(f"  {line}" for line in body["next"]),
    ]
    session.render.show_text("MemberConfig", body, lines)


def shared_tables(path: Path) -> str:
    """The text of a node's file without :data:`OWN_TABLES`.

    Raises ConfigurationError if removing those tables would change the meaning of the remaining text.
    """
    text = read_file_text(path)
    kept: list[str] = []
    own = True  # keys before the first table header are not copied
    waiting: list[str] = []
    """Comments and blank lines that are held until the next line shows which table they belong to."""
    for line in text.splitlines(keepends=True):
        header = _HEADER.fullmatch(line.rstrip("\n"))
        if header is not None:
            own = header["first"].strip('"') in OWN_TABLES
        elif not line.strip() or line.lstrip().startswith("#"):
            waiting.append(line)
            continue
        if not own:
            kept += [*waiting, line]
        waiting = []
    rest = "".join([*kept, *waiting])
    wanted = {key: value for key, value in tomllib.loads(text).items() if key not in OWN_TABLES}
    with suppress(tomllib.TOMLDecodeError):
        if tomllib.loads(rest) == wanted:
            return "\n" + rest.lstrip("\n") if rest.strip() else ""
    raise ConfigurationError(
        f"{path}: cannot tell the tables of this node from the others; nothing was written",
        next_step="give [cluster], [node] and [peers] each a table header on a separate line",
    )


def _moved(example: NodeConfiguration, out: Path) -> list[str]:
    """Warnings about relative paths that would point elsewhere when resolved from the new file's directory."""
    return [
        f"resource {name} of the new node is at {path}, that of the others at {before}"
        for name, resource in load(out, environment={}).resources.items()
        for path, before in zip(resource.paths().values(), example.resources[name].paths().values(), strict=True)
        if os.path.abspath(path) != os.path.abspath(before)
    ]
