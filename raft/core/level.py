"""Feature levels. A cluster's level says which entries its log may hold; it is set in the log and only rises.

Level 1 is version 0.1.0, and ``base/levels.py`` names what the later levels add. Wherever a level is recorded, the
first version that supports it is recorded too, so that older software can say what to install.
"""

from ...base.errors import ClientError, HandshakeRefused, Outcome

FIRST_VERSIONS = {level: f"0.{level}.0" for level in range(1, 11)}
SUPPORTED_LEVEL = max(FIRST_VERSIONS)
FLOOR_LEVEL = 9
"""The level of the previous release. A leader raises its cluster to it before it appends anything else, so only code
that reads stored entries and snapshots needs to know the lower levels."""


class LevelTooLow(ClientError):
    """The feature needs a higher feature level than the cluster has. Nothing was changed."""

    code = "LEVEL_TOO_LOW"
    outcome = Outcome.REFUSED
    exit_code = 6


class UpgradeRefused(ClientError):
    """Some members are not known to support the new feature level. Nothing was changed."""

    code = "UPGRADE_REFUSED"
    outcome = Outcome.REFUSED
    exit_code = 6


class LevelUnsupported(HandshakeRefused):
    """The cluster or its data has a feature level that this version does not support. The node stops."""

    code = "LEVEL_UNSUPPORTED"
    exit_code = 2


def check_supported(level: int, needs: str, what: str) -> None:
    """Raise :class:`LevelUnsupported` if ``level`` is too new for this version.

    For the message, ``what`` names the thing that has this level, and ``needs`` is the version to install.
    """
    if level > SUPPORTED_LEVEL:
        raise LevelUnsupported(
            f"{what} has feature level {level}, which needs fencepost {needs} or later; "
            f"this version supports level {SUPPORTED_LEVEL}",
            next_step=f"install fencepost {needs} or later",
        )


def check_release(node_id: str, supported: int) -> None:
    """Raise :class:`HandshakeRefused` if a node is older than the previous release.

    It is not :class:`LevelUnsupported`, because that error stops a node that gets it from a handshake.
    """
    if supported < FLOOR_LEVEL:
        previous = FIRST_VERSIONS[FLOOR_LEVEL]
        raise HandshakeRefused(
            f"node {node_id} runs a release before {previous}, the oldest that this version works with",
            next_step=f"upgrade every node to {previous} first, or stop all nodes and upgrade them together",
        )


class KnownLevels:
    """The feature levels of the cluster and of its peers.

    The node sets the cluster's ``level``, and the transport reports each peer's level after a handshake.
    """

    def __init__(self, level: int = 1) -> None:
        self.level = level
        self.peers: dict[str, int] = {}
        """The level that each peer reported in its latest handshake."""

    def admit(self, peer: str, supported: int) -> None:
        """Raises :class:`LevelUnsupported` if the peer is too old for this cluster."""
        self.peers[peer] = supported
        self.check(peer)

    def check(self, peer: str) -> None:
        """Raise :class:`LevelUnsupported` if the peer's latest handshake shows that it is too old for this cluster."""
        if peer in self.peers and (supported := self.peers[peer]) < self.level:
            needs = FIRST_VERSIONS[self.level]
            raise LevelUnsupported(
                f"the cluster has feature level {self.level}, which needs fencepost {needs} or later; "
                f"node {peer} supports level {supported}",
                next_step=f"install fencepost {needs} or later on {peer}",
            )
