"""Helpers that test_drain.py shares with other tests."""

from __future__ import annotations

from typing import Any

from fencepost.jepsen.cluster.local import LocalCluster


def elections(cluster: LocalCluster) -> list[tuple[int, str]]:
    """(term, node) of every leadership, by the nodes' own logs."""
    return sorted(
        (line["term"], node)
        for node in cluster.nodes
        if cluster.log_path(node).exists()
        for line in cluster.log_lines(node)
        if line.get("event") == "role changed" and line["role"] == "leader"
    )


def missed(cluster: LocalCluster) -> list[dict[str, Any]]:
    """Log lines of followers that had heard no leader for an election timeout."""
    lines = [line for node in cluster.nodes for line in cluster.log_lines(node)]
    return [line for line in lines if line.get("event") == "role changed" and line["role"] == "pre-candidate"]
