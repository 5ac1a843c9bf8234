"""Writing the configuration files of a cluster."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from pathlib import Path

from ..raft.core.errors import ConfigurationError
from ..resources.common.settings import parse_address

CLIENT_PORT_OFFSET = 100


def write_cluster(out: Path, addresses: dict[str, str], *, cluster_id: str, definitions: str) -> list[Path]:
    """Write one file per node and the client file; ``addresses`` are peer addresses by node id.

    ``definitions`` is TOML that every node's file ends with. Raises ConfigurationError if a file is there already.
    """
    files = {out / f"{node}.toml": _node_file(cluster_id, node, addresses, definitions) for node in addresses}
    files[out / "fencepost.toml"] = _client_file(cluster_id, addresses)
    write_new(out, files)
    return list(files)


def client_address(peer: str) -> str:
    """Where clients reach the node whose peers reach it at ``peer``. Raises ValueError."""
    host, _, port = peer.rpartition(":")
    return parse_address(f"{host}:{int(port) + CLIENT_PORT_OFFSET}")


def _text(value: str) -> str:
    """A TOML basic string: JSON's escapes are a subset of TOML's."""
    return json.dumps(value)


def _key(name: str) -> str:
    return _text(name) if "." in name else name


def _node_file(cluster: str, node: str, addresses: dict[str, str], definitions: str) -> str:
    return node_tables(cluster, node, addresses[node], client_address(addresses[node]), addresses) + definitions


def node_tables(
    cluster: str,
    node: str,
    peer: str,
    client: str,
    addresses: Mapping[str, str],
    *,
    join: bool = False,
    incarnation: int = 1,
) -> str:
    """The node-specific tables of its file. ``addresses`` are peer addresses by node id."""
    peers = "".join(f"{_key(each)} = {_text(at)}\n" for each, at in addresses.items() if each != node)
    waits = "join = true    # begin without members, and wait to be added\n" if join else ""
    if incarnation > 1:
        waits += f"incarnation = {incarnation}    # raised by each restore or forced recovery\n"
    return (
        f"[cluster]\nid = {_text(cluster)}\n{waits}\n"
        f"[node]\nid = {_text(node)}\ndata_dir = {_text(node)}\n"
        f"peer = {_text(peer)}\nclient = {_text(client)}\n\n"
        f"[peers]\n{peers}"
    )


def _client_file(cluster: str, addresses: dict[str, str]) -> str:
    endpoints = ", ".join(_text(client_address(address)) for address in addresses.values())
    return (
        "# Read by fencepost commands run in this folder; elsewhere: --context, or FENCEPOST_CONTEXT.\n"
        f"[client]\nendpoints = [{endpoints}]\ncluster_id = {_text(cluster)}\n"
    )


def write_new(out: Path, files: dict[Path, str]) -> None:
    """Create ``out`` and write the files. Raises ConfigurationError if one already exists."""
    taken = [str(path) for path in files if os.path.exists(path)]
    if taken:
        raise ConfigurationError(
            f"{', '.join(taken)} exist{'s' if len(taken) == 1 else ''}; nothing was written",
            next_step="give another --out, or remove what is there",
        )
    try:
        out.mkdir(parents=True, exist_ok=True)
        for path, text in files.items():
            with path.open("x", encoding="utf-8") as file:
                file.write(text)
    except OSError as error:
        raise ConfigurationError(f"cannot write {error.filename or out}: {error.strerror or error}") from error
