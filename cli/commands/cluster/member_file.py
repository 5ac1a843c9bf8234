"""``fencepost member config``: the configuration file for a new node of a running cluster."""

import os
import re
import shlex
import tomllib
from contextlib import suppress
from pathlib import Path

import click

from ....base.errors import ConfigurationError
from ....base.settings import parse_address, read_file_text
from ....server.config.cluster_files import CLIENT_PORT_OFFSET, client_address, node_tables, tls_like, write_new
from ....server.config.file import load
from ....server.config.settings import NodeConfiguration, NodeSection
from ....transport.address import dialable, host_of, is_loopback, is_wildcard
from ...app import PATH, Session, UsageProblem, subcommand
from .member import check_new_node, members_of

OWN_TABLES = frozenset({"cluster", "node", "peers", "tls"})
"""The TOML tables that differ between nodes. The rest of the file is copied verbatim, with comments."""

_OWN_KEYS = frozenset({"id", "data_dir", "peer", "advertise", "listen_beyond_loopback", "client", "http", "priority"})
_HEADER = re.compile(r"\s*\[\[?\s*(?P<first>[A-Za-z0-9_-]+|\"[^\"]*\")[^\n]*")


@subcommand(
    examples=(
        "fencepost member config n4 127.0.0.1:7004 --like n1.toml --out n4.toml",
        "fencepost member config n5 127.0.0.1:7005 --like n1.toml --client 127.0.0.1:8105 --out n5.toml",
    ),
    help="Write the configuration file for a new node. Its settings, TLS, log and resources follow --like; the "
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
@click.option(
    "--http", metavar="HOST:PORT", help="Its HTTP port. Default: as far from the peer port as in the file of --like."
)
def config(
    session: Session, node: str, address: str, like: Path, out: Path, client: str | None, http: str | None
) -> None:
    check_new_node(node, address)
    try:
        clients = client_address(address) if client is None else parse_address(client)
    except ValueError as error:
        raise UsageProblem(f"--client: {error}; nothing was written") from error
    try:
        if http is not None and parse_address(http) in (address, clients):
            raise ValueError(f"{http} serves peers or clients")
    except ValueError as error:
        raise UsageProblem(f"--http: {error}; nothing was written") from error
    example = load(like, environment={})
    listed, leader = session.run(members_of)
    members, incarnation = listed.members, listed.incarnation
    known = {example.node.id: example.node.peer, **example.peers}
    peers = {row.node: dialable(row.address) or dialable(known.get(row.node, "")) for row in members}
    # A learner may be added before it has a file, for example by a forced recovery.
    is_learner = any(row.node == node and row.part == "learner" for row in members)
    if is_learner:
        del peers[node]
    if node in peers:
        raise UsageProblem(f"{node} is a member already; nothing was written", next_step="fencepost member list")
    for taken in (address, clients):
        owner = next((each for each, at in peers.items() if at == taken), "")
        if owner:
            raise UsageProblem(f"{taken} is the address of {owner}; nothing was written")
    if address == clients:
        raise UsageProblem(f"{address} cannot serve both peers and clients; nothing was written")
    reached = {each: at for each, at in peers.items() if at}
    settings = _settings_like(example, node, address, out)
    if "advertise" in settings and client is None and is_wildcard(example.node.client):
        settings["client"] = _with_host_of(example.node.client, clients)
    web = _http_like(example.node, address, clients) if http is None else http
    if not (example.tls.enabled or example.node.insecure or (is_loopback(address) and is_loopback(clients))):
        if not session.says_insecure:
            # A node with TLS could not talk to these members, so it would be of no use to write TLS for it alone.
            raise UsageProblem(
                f"other machines could reach {node}, so it needs TLS, which its cluster lacks; nothing was written",
                next_step="give the members TLS first, with `fencepost cert init`, or pass --insecure",
            )
        settings["insecure"] = True
    own = node_tables(
        example.cluster.id,
        node,
        address,
        clients,
        reached,
        join=True,
        incarnation=incarnation,
        http=web,
        settings=settings,
    )
    tls, certificates, issue = tls_like(example.tls, node, (address, clients), out.parent)
    write_new(out.parent, {out: own + tls + shared_tables(example.source), **certificates})
    for member in sorted(peers.keys() - reached.keys()):
        session.render.warning(f"no address of {member} is known, so {node} waits for it to connect; add it to [peers]")
    if example.node.http and not web:
        session.render.warning(f"{example.node.id} has an HTTP port, but {node} has none; set node.http in its file")
    if example.log and example.log.path:
        session.render.warning(f"log.path was copied from {like}; change it unless {node} runs on another machine")
    for warning in _moved(example, out):
        session.render.warning(warning)
    join = f"fencepost member promote {node}" if is_learner else f"fencepost member add {node} {address}"
    wrote = f"wrote {', '.join(map(str, [out, *certificates]))}."
    needs_program = bool(leader.state_machine) and example.log is None
    if needs_program:
        commands = [*issue, join]
        lines = [
            wrote + " First:" * bool(issue),
            *(f"  {line}" for line in issue),
            f"The cluster has a state machine, so start your own program with this file, as Node({str(out)!r}, ...).",
            "If its machine keeps files, give it a path of its own. Then add the node:",
            f"  {join}",
        ]
    else:
        commands = [*issue, f"fencepost node start --config {shlex.quote(str(out))}", join]
        lines = [f"{wrote} Start the node, then add it:", *(f"  {line}" for line in commands)]
    body = {"node": node, "file": str(out), "needs_program": needs_program, "next": commands}
    session.render.show_text("MemberConfig", body, lines)


def _settings_like(example: NodeConfiguration, node: str, address: str, out: Path) -> dict[str, object]:
    """The example's keys of ``[node]``. Those that belong to one node are left out, or adapted to the new one."""
    written = tomllib.loads(read_file_text(example.source))["node"]
    settings = {key: value for key, value in written.items() if key not in _OWN_KEYS}
    if (shared := written.get("definitions")) and not os.path.isabs(shared):
        settings["definitions"] = os.path.relpath(example.source.parent / shared, out.parent)
    directory, reached_at = Path(written["data_dir"]), example.node.advertise or example.node.peer
    if directory.name == example.node.id:
        settings["data_dir"] = str(directory.with_name(node))
    elif directory.is_absolute() and not is_loopback(address) and host_of(address) != host_of(reached_at):
        settings["data_dir"] = str(directory)  # On another machine, the same path is another directory.
    if example.node.advertise and is_wildcard(example.node.peer):
        settings |= {"peer": _with_host_of(example.node.peer, address), "advertise": address}
    return settings


def _http_like(example: NodeSection, address: str, clients: str) -> str:
    """An HTTP address as far from the peer port as the example's. A wildcard or private host is kept."""
    if not example.http:
        return ""
    try:
        http = client_address(address, _port(example.http) - _port(example.peer))
    except ValueError:
        return ""
    if is_wildcard(example.http) or (is_loopback(example.http) and host_of(example.http) != host_of(example.peer)):
        http = _with_host_of(example.http, http)
    return "" if _port(http) in (_port(address), _port(clients)) else http


def _port(address: str) -> int:
    return int(address.rpartition(":")[2])


def _with_host_of(other: str, address: str) -> str:
    return f"{other.rpartition(':')[0]}:{_port(address)}"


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
