"""Chooses the address at which a client reaches a node that another node has named."""


class Routes:
    """An ordinary client dials the reported client address. ``PeerRoutes`` overrides this for a node's own client."""

    def to_node(self, node_id: str, reported: str) -> str:
        """The address of a node whose client address is ``reported``; empty if there is none."""
        return reported

    def to_leader(self, reported: str) -> str:
        """The address of the leader. A follower that refuses a request reports only the leader's client address."""
        return reported
