"""Passes membership changes to the transport, and records members' new addresses in the log."""

from collections.abc import Callable, Mapping
from typing import Any

from ..base.logs import get_logger
from ..raft.core.configuration import Change, ChangeKind, Configuration
from ..raft.core.entry import Entry, Snapshot
from ..raft.core.events import Refused, Role, RoleChange
from ..raft.core.step import Raft
from ..raft.node.loop import RaftLoop
from ..raft.node.observers import LoopObserver
from ..transport.address import is_wildcard
from ..transport.peers.network import Sighting

_LOG = get_logger("fencepost")


class PeerAddresses(LoopObserver):
    """Tells the transport which peers to dial.

    The log decides who is a member. A member's address in the configuration file is tried first, and then its address
    in the log. A joining node dials the peers in its configuration file.

    A drill dials only the addresses in its log, because its files may be copies of those of the living nodes.

    A node that ``was_founded_alone``, and is still the only member, also dials the peers that its file has gained. They
    may have run alone too, and nothing else would reveal that there are several clusters.
    """

    def __init__(
        self,
        raft: Raft,
        configured: Mapping[str, str],
        set_peers: Callable[..., None],
        is_drill: Callable[[], bool] = lambda: False,
        *,
        was_founded_alone: bool = False,
    ) -> None:
        self._was_founded_alone = was_founded_alone
        self._is_drill = is_drill
        self._raft = raft
        self._configured = dict(configured)
        self._set_peers = set_peers
        self._departing: tuple[str, ...] = ()
        self._awaited_index = 0
        """The index of the current configuration while it is uncommitted."""
        self._told: tuple[dict[str, str], frozenset[str], dict[str, str]] | None = None

    def configure(self, configured: Mapping[str, str]) -> None:
        """Apply the peers of a reloaded configuration file."""
        if configured != self._configured:
            self._configured = dict(configured)
            self.warn()
            self.follow()

    def current(self) -> dict[str, str]:
        """``host:port`` of each peer with a known address. Peers without one have to dial this node."""
        configuration = self._raft.configuration
        if not configuration.members:
            return dict(self._configured)
        # Keep dialling departing members, because a leader still has to tell them of their removal.
        wanted = [*configuration.members, *self._raft.departing]
        configured = {} if self._is_drill() else self._configured
        found = {node: configured.get(node) or configuration.address(node) for node in wanted}
        return {node: address for node, address in found.items() if address and node != self._raft.node_id}

    def strangers(self) -> dict[str, str]:
        """The peers in the file of a node that was founded alone, while it is the only member."""
        configuration, node_id = self._raft.configuration, self._raft.node_id
        if not self._was_founded_alone or configuration.members != (node_id,):
            return {}
        return {node: at for node, at in self._configured.items() if node not in (node_id, *configuration.retired)}

    def warn(self) -> None:
        """Log the differences between the file and the membership."""
        configuration, node_id = self._raft.configuration, self._raft.node_id
        members = set(configuration.members) - {node_id}
        if members and members != set(self._configured):
            _LOG.warning(
                "peers_differ_from_membership",
                reason="[peers] differs from the cluster's membership; using the membership",
                file=sorted(self._configured),
                cluster=sorted(members),
            )
        if wildcards := sorted(node for node, address in self._configured.items() if is_wildcard(address)):
            _LOG.warning(
                "peer_address_is_wildcard", reason="a wildcard in [peers] reaches only this machine", nodes=wildcards
            )
        unknown = sorted(members - set(self.current()))
        if unknown:
            _LOG.warning("member_address_unknown", reason="these members have to dial this node", nodes=unknown)

    def follow(self) -> None:
        """Dial the current members and refuse the removed ones. An excluded node dials nobody."""
        raft = self._raft
        self._departing = tuple(raft.departing)
        self._awaited_index = raft.configuration_index if raft.configuration_index > raft.commit_index else 0
        retired = frozenset(raft.committed_configuration().retired) - set(self._departing)
        dialled = {} if raft.excluded else self.strangers() | self.current()
        told = (dialled, retired, dict(raft.configuration.addresses))
        if told != self._told:
            self._told = told
            self._set_peers(told[0], retired=retired, recorded=told[2])

    # -- LoopObserver -----------------------------------------------------------------------------

    def configuration_changed(self, configuration: Configuration) -> None:
        self.follow()

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        if self._awaited_index and entries[-1].index >= self._awaited_index:
            self.follow()  # The change is committed, so removed members can now be refused.

    def restored(self, snapshot: Snapshot) -> None:
        self.follow()

    def role_changed(self, change: RoleChange) -> None:
        if self._departing:
            self.follow()

    def before_turn_ends(self, now: int) -> None:
        if self._departing and len(self._departing) != len(self._raft.departing):
            self.follow()


class AddressRecorder(LoopObserver):
    """Runs on the leader, and proposes a membership change when a member's address has changed.

    A member's address has changed if the member is connected at the address that it advertises, but the membership has
    another. All nodes learn the new address from the log. This object also receives the result of the change, as its
    ``ChangeSink``. A failed change is proposed again at the next check.
    """

    def __init__(self, loop: RaftLoop, sightings: Callable[[], Mapping[str, Sighting]]) -> None:
        self._loop = loop
        self._sightings = sightings
        self._next_check = 0
        self._change: Change | None = None

    def before_turn_ends(self, now: int) -> None:
        raft = self._loop.raft
        if now < self._next_check or self._change is not None or raft.role is not Role.LEADER:
            return
        self._next_check = now + raft.options.heartbeat_interval
        for node, (address, advertised) in self._sightings().items():
            if advertised and node in raft.configuration.members and address != raft.configuration.address(node):
                self._change = Change(ChangeKind.UPDATE, node, address)
                self._loop.change_configuration([self._change], self)
                return

    def committed(self, index: int, term: int) -> None:
        assert self._change is not None
        _LOG.info("member_moved", node=self._change.node_id, address=self._change.address, index=index)
        self._change = None

    def refused(self, refusal: Refused) -> None:
        self._change = None

    def lost(self) -> None:
        self._change = None

    def unknown(self) -> None:
        self._change = None
