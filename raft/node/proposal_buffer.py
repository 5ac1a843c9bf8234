"""Collects proposals so that they reach the core as one event and the disk as one write."""

from collections.abc import Sequence
from typing import Any, NamedTuple

from .waiters.proposals import ProposalSink


class Proposal(NamedTuple):
    """Entries proposed together. ``sink`` gets their results by ``keys``, one per entry."""

    kind: int
    data: Sequence[bytes]
    sink: ProposalSink
    keys: Sequence[Any]


class ProposalBuffer:
    """Buffers clients' proposals and the leader's own. The leader's own go first and are never refused as BUSY."""

    def __init__(self) -> None:
        self.clients: list[Proposal] = []
        self.internal: list[Proposal] = []
        self.client_bytes = 0
        self.deferred = 0
        """How many of the ``internal`` proposals are not urgent, and may wait until ``deferred_until`` to be
        written."""
        self.deferred_until = 0

    def defer(self, proposal: Proposal, until: int) -> None:
        if not self.deferred:
            self.deferred_until = until
        self.deferred += 1
        self.internal.append(proposal)

    def is_due(self, now: int) -> bool:
        return bool(self.clients) or len(self.internal) > self.deferred or now >= self.deferred_until

    def add(self, proposal: Proposal) -> None:
        self.client_bytes += sum(map(len, proposal.data))
        self.clients.append(proposal)

    def take(self) -> list[Proposal]:
        internal, self.internal, self.deferred = self.internal, [], 0
        return internal + self.take_clients()

    def take_clients(self) -> list[Proposal]:
        clients, self.clients, self.client_bytes = self.clients, [], 0
        return clients
