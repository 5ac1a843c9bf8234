"""Keeps the log to what every member's program can apply, while the application is upgraded node by node.

Each handshake tells a node's version of the state machine and its kinds of command. The leader raises the cluster's
version to the lowest of the members', and refuses a kind that one of them lacks. A handshake can be out of date, so
safety does not rest on this: a node that gets an entry that it cannot apply stalls (``stalling.py``).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

from ....api.handlers.levels import FeatureLevels
from ....api.status import MachineVersion
from ....base.errors import Busy, CommandInvalid, NotLeader
from ....base.levels import MACHINES_LEVEL
from ....base.logs import get_logger
from ....raft.core.entry import Entry, EntryKind, Snapshot
from ....raft.core.events import Role
from ....raft.node.loop import RaftLoop
from ....raft.node.observers import LoopObserver
from ....raft.node.waiters.proposals import ProposalSink
from ....storage.directory.identity import DataDirectory
from ...ports import PeerNetwork
from ..applying.envelope import encode_version
from ..hosts.staging import Staging

_LOG = get_logger("fencepost.node")


class MachineVersions(LoopObserver):
    def __init__(
        self,
        loop: RaftLoop,
        machine: Staging,
        directory: DataDirectory,
        network: PeerNetwork,
        levels: FeatureLevels,
    ) -> None:
        self._loop = loop
        self._machine = machine
        self._program = machine.applier.program
        self._directory = directory
        self._network = network
        self._peers = network.identities
        self._levels = levels
        self._proposal = _Proposal()
        self._record()
        if self.version < self._program.version:
            loop.observe(self)

    @property
    def version(self) -> int:
        """The highest version that this node has applied. It does not fall while a restarted node replays its log."""
        return self._directory.identity.machine_version

    def status(self) -> MachineVersion:
        known = {self._loop.raft.node_id: self._program.version}
        known |= {node: self._version_of(node) for node in self._others() if node in self._peers.machine_versions}
        newest = max(known.values())
        if newest <= self.version:
            return MachineVersion(self.version, self._program.version, self.version)
        reasons = {node: f"has version {version}" for node, version in known.items() if version < newest}
        reasons |= {node: "has no state machine" for node in known if self._peers.has_machine.get(node) is False}
        reasons |= dict.fromkeys(self._disconnected(), "is not connected")
        return MachineVersion(
            self.version, self._program.version, newest, dict(sorted(reasons.items())), not self._level_allows()
        )

    # -- requests -----------------------------------------------------------------------------------

    def is_rising(self) -> bool:
        """Whether the version is about to rise, so that commands and reads should wait for that.

        A follower may reach a member that the leader cannot, so it waits only for a new cluster's first version.
        """
        if self.version >= self._program.version:
            return False
        loop = self._loop
        if loop.raft.role is not Role.LEADER:
            return self._is_new() and self._level_allows() and self._common_version() > self.version
        catching_up = loop.applier.last_applied < loop.raft.term_start_index  # The level is not known before that.
        return (catching_up or self._level_allows()) and self._common_version() > self.version

    def admits(self, proposal: bytes) -> bool:
        """Raises :class:`CommandInvalid` if a connected member lacks the proposal's kind, and :class:`Busy` while the
        version rises.
        """
        if self._loop.raft.role is not Role.LEADER:
            return True
        if self._machine.keeps_files:
            try:
                self._levels.require("a state machine on disk", MACHINES_LEVEL)
            except NotLeader:
                return False
        if lacking := self._peers.lacking_kinds:
            kind = self._program.kind_of(proposal)
            older = {node for node in self._others() if kind in lacking.get(node, ())}
            if older and (older := older.difference(self._disconnected())):
                raise CommandInvalid(
                    f"the program on {', '.join(sorted(older))} does not know commands of the kind {kind}; "
                    "upgrade every node before you propose one"
                )
        if self.is_rising():
            raise Busy("the state machine is being migrated")
        return True

    # -- the members --------------------------------------------------------------------------------

    def _others(self) -> set[str]:
        raft = self._loop.raft  # A removal can be undone until it is committed.
        return {*raft.configuration.members, *raft.committed_configuration().members} - {raft.node_id}

    def _disconnected(self) -> Iterator[str]:
        links = self._network.links()
        return (node for node in self._others() if node not in links or not links[node].connected)

    def _version_of(self, node: str) -> int:
        return self._peers.machine_versions.get(node) or 1

    def _is_new(self) -> bool:
        return self.version == 1 and not self._machine.applier.applied

    def _common_version(self) -> int:
        """A disconnected member may have been downgraded. But a new cluster does not wait for an absent founder."""
        is_new = self._is_new()
        counted = filter(self._peers.has_met, self._others()) if is_new else self._others()
        lowest = min([self._program.version, *map(self._version_of, counted)])
        return lowest if lowest > self.version and (is_new or not any(self._disconnected())) else self.version

    def _level_allows(self) -> bool:
        return self._levels.level >= MACHINES_LEVEL or self._levels.rises_on_demand

    # -- LoopObserver -------------------------------------------------------------------------------

    def before_turn_ends(self, now: int) -> None:
        loop = self._loop
        if loop.raft.role is not Role.LEADER or self._proposal.pending or loop.applier.stalled:
            return
        if loop.applier.last_applied >= loop.raft.term_start_index and self.is_rising():
            with suppress(NotLeader):  # A new cluster raises its feature level first.
                self._levels.require("a version of the state machine", MACHINES_LEVEL)
                self._proposal.pending = True
                entry = encode_version(self._common_version())
                loop.propose_internal(EntryKind.EMBEDDED, (entry,), self._proposal, (None,))

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        self._record()

    def restored(self, snapshot: Snapshot) -> None:
        self._record()

    def _record(self) -> None:
        if self._machine.version > self.version:
            self._directory.record_machine_version(self._machine.version)
            _LOG.info("machine_version_raised", machine_version=self.version)


class _Proposal(ProposalSink):
    """However the proposal ends, the leader looks again. A second entry for the same version changes nothing."""

    pending = False

    def refused(self, keys: Sequence[Any], code: str, leader: str) -> None:
        self.pending = False

    def applied(self, keys: Sequence[Any], entries: Sequence[Entry], results: Sequence[Any]) -> None:
        self.pending = False

    def lost(self, keys: Sequence[Any]) -> None:
        self.pending = False

    def unknown(self, keys: Sequence[Any]) -> None:
        self.pending = False
