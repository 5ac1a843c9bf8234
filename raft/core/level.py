"""Feature levels. A cluster's level says which entries its log may hold; it is set in the log and only rises.

Level 1 is version 0.1.0, and ``base/levels.py`` names what the later levels add. Wherever a level is recorded, the
first version that supports it is recorded too, so that older software can say what to install.
"""

from __future__ import annotations

from typing import NamedTuple

from ...base.errors import ClientError, HandshakeRefused, Outcome

FIRST_VERSIONS = {1: "0.1.0", 2: "0.2.0", 3: "0.3.0", 4: "0.4.0", 5: "0.5.0", 6: "0.6.0", 7: "0.7.0", 8: "0.8.0"}
SUPPORTED_LEVEL = max(FIRST_VERSIONS)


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


class PeerLevel(NamedTuple):
    supported: int
    boot: int
    """How often the peer's data directory has been opened."""


class KnownLevels:
    """The feature levels of the cluster and of its peers.

    The node sets the cluster's ``level``, and the transport reports each peer's level after a handshake.
    """

    def __init__(self, level: int = 1) -> None:
        self.level = level
        self.peers: dict[str, PeerLevel] = {}
        """The level that each peer reported in its latest handshake."""

    def admit(self, peer: str, supported: int, boot: int) -> None:
        """Raises :class:`LevelUnsupported` if the peer is too old for this cluster."""
        self.peers[peer] = PeerLevel(supported, boot)
        self.check(peer)

    def check(self, peer: str) -> None:
        """Raise :class:`LevelUnsupported` if the peer's latest handshake shows that it is too old for this cluster."""
        if peer in self.peers and (supported := self.peers[peer].supported) < self.level:
            needs = FIRST_VERSIONS[self.level]
            raise LevelUnsupported(
                f"the cluster has feature level {self.level}, which needs fencepost {needs} or later; "
                f"node {peer} supports level {supported}",
                next_step=f"install fencepost {needs} or later on {peer}",
            )
