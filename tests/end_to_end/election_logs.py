"""Reads elections and election timeouts from the log output of a cluster's nodes."""

from typing import Any

from fencepost.jepsen.rigs.nodes import LocalCluster


def elections(cluster: LocalCluster) -> list[tuple[int, str]]:
    """Return (term, node) for every election that was won."""
    return sorted(
        (line["term"], node)
        for node in cluster.nodes
        if cluster.log_path(node).exists()
        for line in cluster.log_lines(node)
        if line.get("event") == "role changed" and line["role"] == "leader"
    )


def missed(cluster: LocalCluster) -> list[dict[str, Any]]:
    """Return the log lines of nodes whose election timeout expired."""
    lines = [line for node in cluster.nodes for line in cluster.log_lines(node)]
    return [line for line in lines if line.get("event") == "role changed" and line["role"] == "pre-candidate"]
