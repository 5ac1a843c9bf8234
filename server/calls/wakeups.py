"""Waits for leadership changes and applied entries (``raft.node.observers.LoopObserver``)."""

import asyncio
from contextlib import suppress
from typing import Any

from ...base.token import FencingToken
from ...machines.applying.applier import ProposalApplier
from ...raft.core.entry import Entry, Snapshot
from ...raft.core.events import Role, RoleChange
from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from ..values import Leadership


class Watch(LoopObserver):
    """Wakes tasks that wait for a change. They read the state themselves, so no events pile up for a slow task."""

    def __init__(self, loop: RaftLoop, incarnation: int, machine: ProposalApplier[Any, Any] | None) -> None:
        self._machine = machine
        self._loop = loop
        self._incarnation = incarnation
        self._leads_in = 0
        """The term in which this node leads and has applied an entry of that term; 0 otherwise."""
        self._for_leadership = asyncio.Event()
        self._for_entries = asyncio.Event()
        self.ended = False
        self.removed = False
        """Whether this node's removal from the cluster is known to be committed."""
        self._check_removal()

    def _check_removal(self) -> None:
        if self._loop.is_removed():
            self.removed = True
            self._for_leadership.set()

    def leadership(self) -> Leadership:
        raft = self._loop.raft
        leads = not self.ended and self._leads_in != 0
        leader = "" if self.ended else raft.leader
        token = FencingToken(self._incarnation, raft.current_term) if leads else None
        return Leadership(leader, raft.current_term, leads, token, self._holds)

    def _holds(self, term: int) -> bool:
        return self._leads_in == term and self._loop.leads_in(term) and self._loop.holds_lease()

    async def leadership_changed(self, *, within_s: float | None = None) -> None:
        """Wait until the leader may have changed, the node stops, or ``within_s`` passes."""
        await self._wait(self._for_leadership, within_s)

    async def entries_applied(self) -> None:
        """Wait until more entries are applied or the node stops."""
        self._loop.lazy.subscribers += 1
        self._loop.apply_promptly()
        try:
            await self._wait(self._for_entries, None)
        finally:
            self._loop.lazy.subscribers -= 1

    async def _wait(self, event: asyncio.Event, within_s: float | None) -> None:
        if not self.ended:
            event.clear()  # Clearing is safe, because waiters that were already woken stay woken.
            with suppress(TimeoutError):
                async with asyncio.timeout(within_s):
                    await event.wait()

    # -- LoopObserver -----------------------------------------------------------------------------

    def role_changed(self, change: RoleChange) -> None:
        self._leads_in = 0
        self._for_leadership.set()
        self._check_removal()

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        self._check_removal()
        self._for_entries.set()
        raft = self._loop.raft
        if self._machine is not None:
            self._machine.log_starts_at(raft.log.first_index)
        if raft.role is Role.LEADER and not self._leads_in and entries[-1].term == raft.current_term:
            self._leads_in = raft.current_term
            self._for_leadership.set()

    def restored(self, snapshot: Snapshot) -> None:
        self._check_removal()
        self._for_entries.set()

    def refused_as_removed(self) -> None:
        self._check_removal()

    def stopped(self) -> None:
        self.ended = True
        self._leads_in = 0
        self._for_leadership.set()
        self._for_entries.set()
