"""Says which nodes to start when a command finds no node, or no leader."""

import glob
import shlex
import tomllib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from ..base.errors import NoEndpoint, NoLeader
from ..base.settings import read_file_text
from ..transport.address import is_machine_name
from .app import current_session
lazy from .commands.health.cluster_view import ClusterView
lazy from .commands.health.leadership import (
    Leaderless,
    absent_voters,
    hangs,
    is_beyond_starting,
    on_loopback,
    way_to_a_majority,
)
lazy from .commands.health.survey import survey

SURVEY_S = 1.0
"""How long a command that has found no leader may go on, to find out which voters are missing."""


def advise(error: NoEndpoint | NoLeader, endpoints: Sequence[str], folders: Iterable[Path]) -> None:
    """Replace the next step of ``error`` if nodes must be started. ``folders`` may hold their configuration files."""
    if isinstance(error, NoLeader):
        step = way_to_a_leader(_view_for(error), folders)
    else:
        step = _way_to_a_node(error._failures, endpoints, folders)
    error.next_step = step or error.next_step


def _view_for(error: NoLeader) -> ClusterView:
    if isinstance(error, Leaderless):
        return error.view
    session = current_session()
    return session.run(lambda client: survey(client, session.settings, SURVEY_S))


def way_to_a_leader(view: ClusterView, folders: Iterable[Path]) -> str:
    """Empty unless the voters that are up are known to be too few."""
    if is_beyond_starting(view) or on_loopback(view):
        return way_to_a_majority(view)
    down = [each for each in absent_voters(view) if not hangs(view.of_member(each))]
    for path, cluster, node in _node_files(folders) if down else ():
        if cluster.get("id") == view.cluster_id and node.get("id") in down:
            return f"{way_to_a_majority(view)}. {_start(path)}"
    return way_to_a_majority(view)


def _way_to_a_node(failures: Mapping[str, object], endpoints: Sequence[str], folders: Iterable[Path]) -> str:
    """Without any answer the members are unknown, and so is the size of a majority."""
    if not all(isinstance(failures.get(address), ConnectionRefusedError | TimeoutError) for address in endpoints):
        return ""
    silent = f"{len(endpoints)} of {len(endpoints)} endpoints do not answer"
    if not (down := [address for address in endpoints if isinstance(failures[address], ConnectionRefusedError)]):
        return f"{silent}. Look for a frozen process, a stopped machine or a cut network"
    file = next((path for path, _, node in _node_files(folders) if node.get("client") in down), None)
    if any(map(is_machine_name, down)):
        silent += ". A node that runs may listen only on loopback; `fencepost node check-config` on its machine says so"
    # The user of Node.single has no such file.
    return f"{silent}. {_start(file) if file else 'Start a node, or the application that runs it'}"


def _start(file: Path) -> str:
    return (
        f"Start one with the program that embeds it, or else:  fencepost node start --config {shlex.quote(str(file))}"
    )


def _node_files(folders: Iterable[Path]) -> Iterator[tuple[Path, dict[str, Any], dict[str, Any]]]:
    """The configuration files of nodes, each with its tables ``cluster`` and ``node``."""
    for folder in folders:
        for name in sorted(glob.glob("*.toml", root_dir=folder)):  # glob finds nothing in an unreadable folder.
            path = folder / name
            try:
                tables = tomllib.loads(read_file_text(path))
            except ValueError:
                continue
            cluster, node = tables.get("cluster", {}), tables.get("node")
            if isinstance(cluster, dict) and isinstance(node, dict):
                yield path, cluster, node
