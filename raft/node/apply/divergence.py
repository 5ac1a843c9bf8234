"""Exchanges state digests between nodes, and stops a node that a majority disagrees with.

Such a node gives up leadership first, so that it cannot act on its wrong state. :mod:`.digests` does the comparing.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from ....base.errors import StateDiverged
from ....base.logs import get_logger
from ....base.units import SECOND
from ...core.entry import Entry, Snapshot
from ...core.messages import MachineDigest, Message, Stalled, StateDigest
from ..handle import LoopHandle
from ..observers import LoopObserver
from .digests import DigestLedger, Digests, DigestVerdict, Mismatch

_LOG = get_logger("fencepost.node")

REPEAT_NS = 5 * SECOND
"""How often the latest digest is sent again, for peers that missed it."""


class DivergenceWatch(LoopObserver):
    """A :class:`~.observers.LoopObserver`. ``send(to, message)`` hands a message to the transport."""

    def __init__(
        self, loop: LoopHandle, send: Callable[[str, Message], None], gives_way: Callable[[Mismatch], bool]
    ) -> None:
        """``gives_way`` is asked when this node is outvoted, and says whether it fetches a copy instead of stopping."""
        self._gives_way = gives_way
        self._loop = loop
        self._send = send
        self.ledger = DigestLedger(loop.raft.node_id)
        self._repeat_at = 0

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        points = self._loop.applier.take_points()
        for index, digests in points:
            configuration = self._loop.raft.configuration_at(index)[1]
            found = self.ledger.reached(index, digests, configuration)
            self._broadcast(index, digests)
            self._judge(found)

    def restored(self, snapshot: Snapshot) -> None:
        self._loop.applier.take_points()
        self.ledger.forget()

    def before_turn_ends(self, now: int) -> None:
        if now < self._repeat_at:
            return
        self._repeat_at = now + REPEAT_NS
        newest = self.ledger.newest
        if newest is not None:
            self._broadcast(*newest)

    def heard(self, source: str, message: StateDigest) -> None:
        if source not in self._loop.raft.configuration.members:
            return
        theirs = {each.kind: each.digest for each in message.machines}
        with suppress(StateDiverged):  # If StateDiverged is raised here, the node has already been stopped.
            self._judge(self.ledger.heard(source, message.index, theirs))

    def peer_stalled(self, source: str, report: Stalled) -> None:
        """A member that waits for a copy no longer has the state with which this node was compared."""
        if report.reason:
            self.ledger.forget_peer(source)

    def differs_from(self) -> list[str]:
        """The members whose state differed from this node's when the two were last compared."""
        compared = self.ledger.compared
        return [node for node in self._loop.raft.configuration.members if node in compared and compared[node][1]]

    def _broadcast(self, index: int, digests: Digests) -> None:
        message = StateDigest(index, [MachineDigest(kind, digests[kind]) for kind in sorted(digests)])
        raft = self._loop.raft
        for member in raft.configuration.members:
            if member != raft.node_id:
                self._send(member, message)

    def _judge(self, found: list[Mismatch]) -> None:
        """Log mismatched digests. If a majority has a different state, stop this node with :class:`StateDiverged`."""
        for finding in found:
            index, holders = finding.index, ", ".join(finding.holders)
            if finding.verdict is DigestVerdict.DIFFERS:
                _LOG.error(
                    "states differ",
                    index=index,
                    kind=finding.kind,
                    own=finding.own.hex(),
                    other=finding.other.hex(),
                    nodes=holders,
                    next_step="fencepost explain STATE_DIVERGED",
                )
                continue
            if self._gives_way(finding):
                self.ledger.forget()
                return
            error = StateDiverged(
                f"after entry {index} the state of node {self._loop.raft.node_id} has the digest {finding.own.hex()}, "
                f"and a majority of the voters ({holders}) has {finding.other.hex()} (machine of entry kind "
                f"{finding.kind})",
                next_step="keep its data directory for analysis, remove the node, and add a new one under a new name; "
                "fencepost explain STATE_DIVERGED",
            )
            self._loop.end_diverged(error)
            raise error
