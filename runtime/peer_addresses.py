"""Keeps the transport's peers in step with the cluster's membership."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from ..raft.core.configuration import Configuration
from ..raft.core.entry import Entry, Snapshot
from ..raft.core.events import RoleChange
from ..raft.core.step import Raft
from ..raft.logs import get_logger
from ..raft.node.observers import LoopObserver
from ..transport.address import is_wildcard

_LOG = get_logger("fencepost")


class PeerAddresses(LoopObserver):
    """The log decides who is a member, but an address in the configuration file overrides the one in the log.

    That lets an operator point to a node that has moved. A joining node dials the peers in its file.
    """

    def __init__(self, raft: Raft, configured: Mapping[str, str], set_peers: Callable[..., None]) -> None:
        self._raft = raft
        self._configured = dict(configured)
        self._set_peers = set_peers
        self._departing: tuple[str, ...] = ()
        self._awaited_index = 0
        """The index of the current configuration while it is uncommitted."""
        self._told: tuple[dict[str, str], frozenset[str]] | None = None

    def current(self) -> dict[str, str]:
        """``host:port`` of each peer with a known address. The others have to dial this node."""
        configuration = self._raft.configuration
        if not configuration.members:
            return dict(self._configured)
        # A leader still has to tell departing members of their removal.
        wanted = [*configuration.members, *self._raft.departing]
        found = {node: self._configured.get(node) or configuration.address(node) for node in wanted}
        return {node: address for node, address in found.items() if address and node != self._raft.node_id}

    def warn(self) -> None:
        """Say once where the file and the cluster do not agree."""
        configuration, node_id = self._raft.configuration, self._raft.node_id
        members = set(configuration.members) - {node_id}
        if members and members != set(self._configured):
            _LOG.warning(
                "the file names other peers than the cluster has; the cluster counts",
                file=sorted(self._configured),
                cluster=sorted(members),
            )
        if wildcards := sorted(node for node, address in self._configured.items() if is_wildcard(address)):
            _LOG.warning("[peers] has a wildcard address, which reaches only this machine", nodes=wildcards)
        unknown = sorted(members - set(self.current()))
        if unknown:
            _LOG.warning("members whose address nobody has given; they can only dial this node", nodes=unknown)

    def follow(self) -> None:
        """Dial the current members and refuse the removed ones."""
        raft = self._raft
        self._departing = tuple(raft.departing)
        self._awaited_index = raft.configuration_index if raft.configuration_index > raft.commit_index else 0
        retired = frozenset(raft.committed_configuration().retired) - set(self._departing)
        told = (self.current(), retired)
        if told != self._told:
            self._told = told
            self._set_peers(told[0], retired=retired)

    # -- LoopObserver -----------------------------------------------------------------------------

    def configuration_changed(self, configuration: Configuration) -> None:
        self.follow()

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        if self._awaited_index and entries[-1].index >= self._awaited_index:
            self.follow()  # Removals are final once committed.

    def restored(self, snapshot: Snapshot) -> None:
        self.follow()

    def role_changed(self, change: RoleChange) -> None:
        if self._departing:
            self.follow()

    def before_turn_ends(self, now: int) -> None:
        if self._departing and len(self._departing) != len(self._raft.departing):
            self.follow()
