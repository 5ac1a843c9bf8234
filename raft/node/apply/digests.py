"""Compares the nodes' state digests. No I/O, no clock.

At every log index that is a multiple of :data:`POINT_ENTRIES` (a *point*), each node computes a digest of its state
machines. A difference means a fault in hardware or software. The digest that a majority of the voters has counts as
correct. If no majority agrees, no node is stopped.
"""

from collections.abc import Iterable, Mapping
from enum import Enum
from typing import Any, NamedTuple

from ...core.configuration import Configuration
from ...core.quorum import VoteResult, vote_result

POINT_ENTRIES = 1_000
"""The number of entries between digests. Nodes with different intervals compare at the indexes they have in common."""
KEPT_POINTS = 64
"""How many of its past digests a node keeps, for comparison with slower nodes."""

Digests = Mapping[int, bytes]
"""Each state machine's digest, by entry kind. The first byte is a version; only equal versions are compared."""


class DigestVerdict(Enum):
    DIFFERS = "differs"
    """Another node's state differs, but this node is not known to be in the minority."""
    OUTVOTED = "outvoted"
    """A majority of the voters agrees on a different state."""


class Mismatch(NamedTuple):
    """A mismatch between nodes' digests of one state machine at one log index."""

    verdict: DigestVerdict
    index: int  # type: ignore[assignment]  # shadows tuple.index
    kind: int
    own: bytes
    other: bytes
    holders: tuple[str, ...]
    """The sorted ids of the nodes whose digest is ``other``."""


class DigestLedger:
    """This node's recent digests and those of its peers."""

    def __init__(self, node_id: str, *, kept: int = KEPT_POINTS) -> None:
        self._node_id = node_id
        self._kept = kept
        self._own: dict[int, tuple[Digests, Configuration]] = {}
        self._others: dict[int, dict[str, Digests]] = {}
        """The peers' digests, by log index and then by node id."""
        self._told: dict[tuple[int, int, tuple[str, ...]], None] = {}
        """Differences already reported, oldest first."""
        self.agreed_index = 0
        """The highest log index at which a majority of the voters, including this node, had the same digests."""
        self.differences = 0
        self.compared: dict[str, tuple[int, bool]] = {}
        """For each peer: the highest index at which it was compared with this node, and whether it differed there."""

    @property
    def newest(self) -> tuple[int, Digests] | None:
        """The log index and digests that this node recorded last."""
        if not self._own:
            return None
        index = max(self._own)
        return index, self._own[index][0]

    def own(self, index: int) -> Digests | None:
        found = self._own.get(index)
        return None if found is None else found[0]

    def reached(self, index: int, digests: Digests, configuration: Configuration) -> list[Mismatch]:
        """Record this node's own digests at ``index``, at which ``configuration`` was in force."""
        self._own[index] = (digests, configuration)
        _keep_highest(self._own, self._kept)
        return self._judge(index)

    def heard(self, source: str, index: int, digests: Digests) -> list[Mismatch]:
        """Record a peer's digests at ``index``."""
        self._others.setdefault(index, {})[source] = digests
        _keep_highest(self._others, self._kept)
        return self._judge(index)

    def forget(self) -> None:
        """Drop this node's digests, because a snapshot has replaced its state."""
        self._own.clear()
        self._told.clear()
        self.compared.clear()

    def forget_peer(self, node: str) -> None:
        self.compared.pop(node, None)
        for digests in self._others.values():
            digests.pop(node, None)

    def _judge(self, index: int) -> list[Mismatch]:
        known = self._own.get(index)
        if known is None:
            return []
        own, configuration = known
        others = self._others.get(index, {})
        found: list[Mismatch] = []
        differing: set[str] = set()
        for kind in sorted(own):
            groups: dict[bytes, list[str]] = {own[kind]: [self._node_id]}
            for node in sorted(others):
                digest = others[node].get(kind)
                if digest is not None and digest[:1] == own[kind][:1]:
                    groups.setdefault(digest, []).append(node)
            found += self._differences(index, kind, groups, configuration)
            differing.update(*(nodes for digest, nodes in groups.items() if digest != own[kind]))
        for node in others:
            if index >= self.compared.get(node, (0, False))[0]:
                self.compared[node] = index, node in differing
        agree = [node for node in others if others[node] == own]
        if _is_majority(configuration, [*agree, self._node_id]):
            self.agreed_index = max(self.agreed_index, index)
        return found

    def _differences(
        self, index: int, kind: int, groups: dict[bytes, list[str]], configuration: Configuration
    ) -> list[Mismatch]:
        (own, _), *others = groups.items()
        found = []
        for digest, nodes in others:
            holders = tuple(nodes)
            if (index, kind, holders) in self._told:
                continue
            self._told[index, kind, holders] = None
            while len(self._told) > self._kept:
                del self._told[next(iter(self._told))]
            self.differences += 1
            verdict = DigestVerdict.OUTVOTED if _is_majority(configuration, nodes) else DigestVerdict.DIFFERS
            found.append(Mismatch(verdict, index, kind, own, digest, holders))
        return found


def _is_majority(configuration: Configuration, nodes: Iterable[str]) -> bool:
    """A joint configuration needs a majority of both voter sets."""
    if not configuration.voters:
        return False
    return vote_result(configuration, dict.fromkeys(nodes, True)) is VoteResult.WON


def _keep_highest(points: dict[int, Any], kept: int) -> None:
    while len(points) > kept:
        del points[min(points)]
