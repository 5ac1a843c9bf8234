"""Keeps a leader from dispatching while its log may lack what a source remembers. Runs on the node's loop."""

from __future__ import annotations

from collections.abc import Callable, Collection

from ....base.token import FencingToken
from ....base.units import SECOND
from ....outbox.dispatch.context import MOMENTARY
from ....outbox.state.machine import OutboxMachine
from ....outbox.status import Cause
from ....raft.node.loop import RaftLoop
from .records import Records, source_key

FIRST_ANSWER_S = 2
"""How long a leader waits, after a start of all nodes, for a source that neither answers nor fails."""


class DispatchGuard:
    """An ``outbox.dispatch.context.Guard``. A failover never waits, since a running cluster cannot go back in time."""

    def __init__(self, records: Records, loop: RaftLoop, machine: OutboxMachine) -> None:
        self._records = records
        self._loop = loop
        self._machine = machine
        self._token: FencingToken | None = None
        self.first_term = 0
        """The term of the first leader that this process has known. Once a leader since has acted, the cluster runs."""
        self._since = 0
        self._keeping: Collection[str] = ()
        self._unanswered: set[str] = set()
        self.unread: set[str] = set()
        """The sources whose kept rows are to be read before this incarnation activates its first resource."""

    def redefine(self, names: Collection[str], keeping: Collection[str]) -> None:
        self._records.redefine(names)
        self._keeping = keeping
        self._unanswered.intersection_update(names)
        self.unread.intersection_update(keeping)

    def hold(self, token: FencingToken) -> Cause | None:
        if token != self._token:
            self._token, self._since = token, self._loop.now()
            active = max((each.token for each in self._machine.tokens.values()), default=FencingToken(1, 0))
            running = active >= FencingToken(token.incarnation, self.first_term or token.term)
            self._unanswered = set(() if running else self._records.defined)
            self.unread = set(self._keeping if active.incarnation < token.incarnation else ())
        if (halt := self._records.halt()) or not (self._unanswered or self.unread):
            return halt
        if self._loop.now() < self._since + FIRST_ANSWER_S * SECOND:
            return MOMENTARY
        self._unanswered.clear()
        for name in sorted(self.unread):
            return Cause(
                f"the restored cluster has yet to read the rows that source {name!r} has kept",
                "make the source available, or remove its keep_rows to go on without them; see:  fencepost status",
            )
        return None

    def compared(self, token: FencingToken, name: str, succeeded: bool) -> None:
        if token == self._token:
            self._unanswered.discard(name)
            if succeeded:
                self.unread.discard(name)
            self._loop.wake()

    def prunable(self, below: int) -> int:
        for name in self._keeping:
            record = self._records.applied.get(source_key(name))
            below = min(below, record.forgetting.prunable if record and record.forgetting else 0)
        return below

    def claim_refused(self, name: str, step_down: Callable[[], None]) -> None:
        self._records.claim_refused(name, step_down)
