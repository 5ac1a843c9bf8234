"""Connects a node's :class:`History` to its data directory, its Raft loop and its status."""

from __future__ import annotations

from collections.abc import Callable

from ..api.status import Check, HistoryStatus
from ..base.errors import StorageError
from ..base.token import FIRST_INCARNATION
from ..raft.core.events import HistoryChanged
from ..raft.node.loop import RaftLoop
from ..storage.directory.formatting import RECOVERY_ORIGIN
from ..storage.directory.identity import DataDirectory
from ..transport.wire import founders
from ..transport.wire.history import History


def refuse_second_cluster(directory: DataDirectory) -> None:
    """Raise :class:`ClusterExists` if the directory's node has given up founding a cluster."""
    if founders.gave_up(reason := directory.identity.excluded):
        raise founders.cluster_exists(directory.node_id, reason)


def may_found(origin: str) -> bool:
    """An empty founder that has met a restored node waits for its log. Two of them could elect each other."""
    return not origin or origin.startswith(founders.FOUNDING)


class HistoryKeeper:
    """Stores the node's origin, and takes an excluded node out of the cluster.

    ``disconnect(reason)`` closes all connections to peers.
    """

    def __init__(self, directory: DataDirectory, loop: RaftLoop, disconnect: Callable[[str], None]) -> None:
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
            now_ns=loop.now,
            changed=self._changed,
            is_held=lambda: directory.identity.is_held,
        )
        self._told = loop.raft.excluded, loop.raft.may_found
        """What the core knows of the history, or will know in its next turn."""
        self.history.log_exclusion()

    def founded(self, founder: str) -> None:
        """The log's first entry was applied, and names the first leader's data directory and the time."""
        # A forced recovery keeps that entry, but begins a history of its own.
        # A restored log lacks it, so founders of a later incarnation that apply it have begun a second history.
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
        if founders.gave_up(history.excluded):
            # A wiped member stays up, so that `status` can show it. No cluster has this node as a working member.
            loop.fail(founders.cluster_exists(self._directory.node_id, history.excluded))
        elif history.excluded:
            loop.step_down("excluded")
        if disconnect:
            # This may run within a handshake, whose connection must first finish its reply.
            loop.soon(lambda: self._disconnect(history.excluded or "this node's origin has changed"))

    def status(self) -> HistoryStatus:
        return HistoryStatus(self.history.origin, self.history.excluded, self.history.conflicts())

    def readiness(self) -> dict[str, Check]:
        excluded = self.history.excluded
        return {"history": Check(False, f"excluded: {excluded}")} if excluded else {}
