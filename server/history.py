"""Connects a node's :class:`History` to its data directory, its Raft loop and its status."""

from collections.abc import Callable, Mapping

from ..api.status import Check, HistoryStatus, Peer
from ..base.errors import StorageError
from ..base.logs import get_logger
from ..base.token import FIRST_INCARNATION
from ..base.units import SECOND
from ..raft.core.events import HistoryChanged
from ..raft.node.loop import RaftLoop
from ..raft.node.observers import LoopObserver
from ..storage.directory.formatting import RECOVERY_ORIGIN
from ..storage.directory.identity import DataDirectory
from ..transport.wire import founders
from ..transport.wire.history import History

_LOG = get_logger("fencepost.node")
FOUNDING_QUIET_NS = 3 * SECOND
"""The nodes of a new cluster never start at quite the same time, so a short wait for one is not logged."""


def refuse_second_cluster(directory: DataDirectory) -> None:
    """Raise :class:`ClusterExists` if the directory's node has given up founding a cluster."""
    if refusal := founders.refusal_behind(directory.node_id, directory.identity.excluded):
        raise refusal


def may_found(origin: str) -> bool:
    """Whether the node may found a cluster. One with an origin must wait for the log, or two could elect each other."""
    return not origin


class HistoryKeeper(LoopObserver):
    """Stores the node's origin, takes an excluded node out of the cluster, and says whom a founding waits for.

    ``disconnect(reason)`` closes all connections to peers, and ``links`` returns their state.
    """

    def __init__(
        self,
        directory: DataDirectory,
        loop: RaftLoop,
        disconnect: Callable[[str], None],
        links: Callable[[], Mapping[str, Peer]],
    ) -> None:
        self._links = links
        self._quiet_until = loop.now() + FOUNDING_QUIET_NS
        self._logged: list[str] = []
        self._directory = directory
        self._loop = loop
        self._disconnect = disconnect
        self.history = History(
            directory.node_id,
            origin=directory.identity.origin,
            excluded=directory.identity.excluded,
            met=directory.known_instances(),
            first_founder=directory.incarnation == FIRST_INCARNATION and bool(directory.voters),
            configuration=lambda: loop.raft.configuration,
            has_log=lambda: loop.raft.log.last_index > 0,
            is_founding=lambda: loop.raft.is_founding,
            now_ns=loop.now,
            changed=self._changed,
        )
        self._told = loop.raft.excluded, loop.raft.may_found
        """The history as last reported to the core, so that only changes are fed to it."""
        self.history.log_exclusion()

    def founded(self, founder: str) -> None:
        """Take the origin from the log's first entry, which names the first leader's data directory and the time."""
        # A forced recovery keeps that entry but has its own origin, so it ignores the entry. A restored log lacks the
        # entry, so founders of a later incarnation that apply it have begun a second history, and take its origin.
        is_founder = bool(self._directory.voters) and RECOVERY_ORIGIN not in self.history.origin
        if self._directory.incarnation == FIRST_INCARNATION or is_founder:
            self.history.take_origin(founders.FOUNDING + founder)

    def _changed(self, disconnect: bool) -> None:
        history, loop = self.history, self._loop
        if (known := (bool(history.excluded), may_found(history.origin))) != self._told:
            self._told = known
            loop.feed(HistoryChanged(loop.now(), *known))
        try:
            self._directory.record_history(history.origin, history.excluded)
        except StorageError as error:
            loop.fail(error)
        if refusal := founders.refusal_behind(self._directory.node_id, history.excluded):
            # Stop, since no cluster has this node as a member. An excluded member stays up, so that `status` shows it.
            loop.fail(refusal)
        elif history.excluded:
            loop.step_down("excluded")
        if disconnect:
            # Disconnect later, because this may run within a handshake, which must first finish its reply.
            loop.soon(lambda: self._disconnect(history.excluded or "this node's origin has changed"))

    def awaited(self) -> list[str]:
        """The voters that a new cluster's first election waits for."""
        if not self._loop.raft.is_founding:
            return []
        connected = {node for node, link in self._links().items() if link.connected}
        return [voter for voter in self._loop.raft.voting_peers if voter not in connected]

    def before_turn_ends(self, now: int) -> None:
        if self._loop.raft.current_term or now < self._quiet_until or (awaited := self.awaited()) == self._logged:
            return
        self._logged = awaited
        if awaited:
            reason = founders.waits_for(awaited)
            _LOG.warning("first_election_waits", reason=reason, next_step="fencepost explain NO_LEADER")

    def status(self) -> HistoryStatus:
        return HistoryStatus(self.history.origin, self.history.excluded, self.history.conflicts(), self.awaited())

    def readiness(self) -> dict[str, Check]:
        if awaited := self.awaited():
            return {"leader": Check(False, f"knows no leader: {founders.waits_for(awaited)}")}
        excluded = self.history.excluded
        return {"history": Check(False, f"excluded: {excluded}")} if excluded else {}
