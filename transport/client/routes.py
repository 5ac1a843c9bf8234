"""Chooses the address at which a client reaches a node that another node has named."""

from __future__ import annotations


class Routes:
    """An ordinary client dials the client address that was reported. A node's own client knows better ways."""

    def to_node(self, node_id: str, reported: str) -> str:
        """The address of a node whose client address is ``reported``; empty if there is none."""
        return reported

    def to_leader(self, reported: str) -> str:
        """The same for the leader. A follower that turns a request away gives only its client address."""
        return reported
