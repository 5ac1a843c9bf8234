"""``fencepost cluster init``: writes one TOML file per node, and a client file with the nodes' addresses."""

import os
import shlex
import tomllib
import uuid
from pathlib import Path
from typing import Any

import click

from ....base.settings import parse_address, parse_name, read_file_text
from ....server.config.cluster_files import (
    ADMIN,
    CLIENT_PORT_OFFSET,
    HTTP_PORT_OFFSET,
    LOG_TABLE,
    TLS_FOLDER,
    client_address,
    write_cluster,
)
from ....server.config.file import DEFINITIONS
from ....storage.directory.identity import read_identity
from ....storage.disk import RealDisk
from ....transport.address import is_loopback, is_wildcard
from ...app import PATH, Session, UsageProblem, subcommand

_RESOURCE_EXAMPLE = """
# A resource is what commands act on. Every node needs the same definitions.
#
# [resources.ledger]
# kind = "sqlite"                  # fenced: the database refuses a deposed leader's late write
# path = "ledger.db"
# schema = "CREATE TABLE IF NOT EXISTS entries(account TEXT NOT NULL, cents INTEGER NOT NULL)"
# [resources.ledger.effects.credit]
# sql = "INSERT INTO entries(account, cents) VALUES (:account, :cents)"
"""


@subcommand(
    examples=(
        "fencepost cluster init --nodes n1=127.0.0.1:7001,n2=127.0.0.1:7002,n3=127.0.0.1:7003 --out cluster",
        "fencepost cluster init --nodes n1=127.0.0.1:7001 --tls --out single --resources resources.toml",
    ),
    help="Write one configuration file per node, and a client file, into a folder. The address of a node is the "
    f"one its peers use; clients use the port {CLIENT_PORT_OFFSET} above it. With an address beyond loopback, "
    "the files require TLS, unless you pass --insecure. Nothing is overwritten.",
)
@click.option("--nodes", required=True, metavar="ID=HOST:PORT,…", help="The nodes and their peer addresses.")
@click.option("--out", required=True, metavar="DIR", type=PATH, help="Folder to write to.")
@click.option("--cluster-id", metavar="ID", help="Default: a random one.")
@click.option(
    "--resources",
    metavar="FILE",
    type=PATH,
    help="TOML with [resources.…], [sources.…] and [deliveries.…] tables for every node's file. Relative paths in it "
    "start at DIR.",
)
@click.option(
    "--definitions",
    "shared",
    metavar="FILE",
    type=PATH,
    help="Like --resources, but the nodes' files refer to FILE instead of copying it. On another machine, put "
    "FILE beside the node's file.",
)
@click.option(
    "--grow",
    metavar="DATA_DIR",
    type=PATH,
    help="Keep the cluster of the single node that has this data directory. The other nodes join it.",
)
@click.option(
    "--tls",
    is_flag=True,
    help=f"Require TLS, serve HTTPS on the port {HTTP_PORT_OFFSET} above, and write an authority with "
    "certificates for the nodes and an administrator into DIR/tls.",
)
@click.option(
    "--http", is_flag=True, help=f"Serve the status page, HTTP API and metrics on the port {HTTP_PORT_OFFSET} above."
)
@click.option("--log", is_flag=True, help="Let the nodes run a log of records, which needs no program of yours.")
def init(
    session: Session,
    nodes: str,
    out: Path,
    cluster_id: str | None,
    resources: Path | None,
    shared: Path | None,
    grow: Path | None,
    tls: bool,
    http: bool,
    log: bool,
) -> None:
    if tls and session.says_insecure:
        raise UsageProblem("--tls and --insecure exclude each other; nothing was written")
    http = http or tls
    tls = tls or not (session.says_insecure or all(map(is_loopback, parse_nodes(nodes).values())))
    addresses = parse_nodes(nodes, tls=tls, http=http)
    first = None if grow is None else read_identity(RealDisk(), grow)
    if first is not None:
        if first.node_id not in addresses or cluster_id not in (None, first.cluster_id):
            raise UsageProblem(f"--grow: --nodes must name {first.node_id}, and the cluster is {first.cluster_id}")
        cluster_id = first.cluster_id
    try:
        cluster = parse_name(cluster_id) if cluster_id is not None else f"c-{uuid.uuid4().hex[:12]}"
    except ValueError as error:
        raise UsageProblem(f"--cluster-id: {error}; nothing was written") from error
    definitions = "" if shared else _RESOURCE_EXAMPLE
    if resources is not None:
        definitions = "\n" + _read_resources(resources, "--resources")
    given = tomllib.loads(definitions)
    if shared is not None:
        given |= tomllib.loads(_read_resources(shared, "--definitions"))
        shared = shared if shared.is_absolute() else Path(os.path.relpath(shared, out.resolve()))
    if given.get("deliveries") and not log:
        session.render.warning("deliveries need a log: add [log] to each node's file, unless your program has a Log")
    files = write_cluster(
        out,
        addresses,
        cluster_id=cluster,
        definitions=LOG_TABLE * log + definitions,
        tls=tls,
        http=http,
        insecure=session.says_insecure,
        shared=str(shared or ""),
        grown_from=first,
    )
    starts = [f"fencepost node start --config {shlex.quote(str(out / f'{node}.toml'))}" for node in addresses]
    move, joins = [], []
    if first is not None:
        move = [f"Stop the single node, and move {grow} to {out / first.node_id}."]
        joins = [f"fencepost member add {node} {peer}" for node, peer in addresses.items() if node != first.node_id]
    body: dict[str, Any] = {
        "cluster_id": cluster,
        "files": [str(path) for path in files],
        "next": starts + joins,
    }
    lines = [
        f"cluster {cluster}: wrote {', '.join(str(path) for path in files if path.suffix == '.toml')}",
        *([about_certificates(out / TLS_FOLDER)] if tls else []),
        *move,
        "Start each node in a separate shell:",
        *(f"  {line}" for line in starts),
        *["If your program has a state machine, start it with each file instead."] * (first is None and not log),
        "Then:" if out == Path() else f"Then, in {out}:",
        *(f"  {line}" for line in (*joins, "fencepost status", *["fencepost record append hello"] * log)),
    ]
    if http:
        scheme = "https" if tls else "http"
        body["pages"] = [f"{scheme}://{client_address(peer, HTTP_PORT_OFFSET)}/" for peer in addresses.values()]
        lines.append(f"The status page is at {body['pages'][0]}")
    session.render.show_text("ClusterInit", body, lines)


def about_certificates(folder: Path) -> str:
    return f"Certificates are in {folder}, and need `cert renew` within a year. Keep ca.key secret; no node needs it."


def parse_nodes(text: str, *, tls: bool = False, http: bool = False) -> dict[str, str]:
    """``{id: peer address}`` in the order given. Raises UsageProblem that lists every problem."""
    found: dict[str, str] = {}
    problems: list[str] = []
    used: dict[str, str] = {}
    for part in text.split(","):
        node, equals, address = part.strip().partition("=")
        try:
            if not equals:
                raise ValueError("write ID=HOST:PORT")
            parse_name(node)
            if node in found or node == "fencepost":
                raise ValueError("the id is taken" if node in found else "the id would name the client file")
            if tls and node.lower() in ("ca", ADMIN, TLS_FOLDER):
                raise ValueError("TLS needs that name for its own files")
            if is_wildcard(address):
                raise ValueError("the other nodes cannot dial that; give the address at which they reach this one")
            offsets = (CLIENT_PORT_OFFSET, HTTP_PORT_OFFSET) if http else (CLIENT_PORT_OFFSET,)
            for each in (parse_address(address), *(client_address(address, offset) for offset in offsets)):
                if each in used:
                    raise ValueError(f"{each} is already an address of {used[each]}")
                used[each] = node
            found[node] = address
        except ValueError as error:
            problems.append(f"{part.strip() or '(empty)'}: {error}")
    if problems:
        raise UsageProblem("--nodes is invalid; nothing was written", tried=problems)
    return found


def _read_resources(path: Path, flag: str) -> str:
    """Read the file of resource definitions that ``flag`` names. Raises UsageProblem."""
    try:
        text = read_file_text(path)
        others = [key for key in tomllib.loads(text) if key not in DEFINITIONS]
    except tomllib.TOMLDecodeError as error:
        raise UsageProblem(f"{flag}: {path} is not TOML: {error}; nothing was written") from error
    except ValueError as error:
        raise UsageProblem(f"{flag}: {error}; nothing was written") from error
    if others:
        # Other keys would be duplicated in the node's file, or end up in the wrong section.
        names = ", ".join(f"{key!r}" for key in others)
        raise UsageProblem(f"{flag}: {path} holds {names} besides 'resources'; nothing was written")
    return text
