"""Lets a ``SqliteMachine`` shrink its file between batches, and rewrite it when the log asks for that.

Neither changes a row, so a node need not do it at a certain index, or at all.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from ....base.logs import get_logger
from ....base.redaction import redacted
from ....base.units import SECOND
from ....outbox.health.node_facts import Rewrite
from ....raft.node.loop import RaftLoop
from ....raft.node.observers import LoopObserver
from ...engine import Engine, NotRewritten
from .bookmarks import StateDamaged
from .state import DiskState

_LOG = get_logger("fencepost.embedding")

LOOK_EVERY_NS = SECOND
ERASE_EVERY_NS = 60 * SECOND
"""How often the WAL is emptied. Until then, deleted rows can still be read from it and from the main file."""
QUERIES_WAIT_S = 30.0
"""How long a rewritten file waits for the queries that still read the old one. Then it is discarded."""


class Upkeep(LoopObserver):
    def __init__(
        self,
        state: DiskState[Any, Any],
        engine: Engine,
        loop: RaftLoop,
        run: Callable[[Callable[[], bool], Callable[[bool], None]], None],
    ) -> None:
        self._machine, self._state, self._loop, self._run = engine, state, loop, run
        self._look_at, self._erase_at = loop.now() + LOOK_EVERY_NS, loop.now() + ERASE_EVERY_NS
        self._is_queued = False
        self.rewrite: Rewrite | None = None
        """What has become of the latest request. The machine's thread sets it."""

    def before_turn_ends(self, now: int) -> None:
        if now < self._look_at or self._is_queued or self._loop.applier.unavailable:
            return
        if erases := now >= self._erase_at:
            self._erase_at = now + ERASE_EVERY_NS
        self._look_at, self._is_queued = now + LOOK_EVERY_NS, True
        self._run(partial(self._work, self._loop.applier.cluster.machine.shrink_index, erases), self._ended)

    def _ended(self, has_more: bool) -> None:
        """Ask for the next step at once if there is one. It queues behind any batch that has arrived meanwhile."""
        self._is_queued = False
        if has_more:
            self._look_at = 0
            self._loop.wake()

    def _work(self, index: int, erases: bool) -> bool:
        if not self._state.is_open or self._state.damage is not None:
            return False
        try:
            if index:
                self._rewrite_if_due(index)
            return not self._state.closing and bool(self._machine._tidy(erases=erases))
        except StateDamaged as error:
            self._state.notice(error)
            if self.rewrite and self.rewrite.state == "running":
                self.rewrite = Rewrite(index, "waiting", reason="its file is damaged")
            return False

    def _rewrite_if_due(self, index: int) -> None:
        """Rewrite the file if the log asks for it. A failed rewrite waits for the next start or request."""
        file, last = self._machine._file(), self.rewrite if self.rewrite and self.rewrite.index == index else None
        if file.rewritten_at >= index:
            self.rewrite = last if last and last.state == "done" else Rewrite(index, "done", 0, file.size_bytes)
        elif last and last.state == "failed":
            pass
        elif not file.is_idle:
            self.rewrite = Rewrite(index, "waiting", reason="a copy or a backup is being read")
        else:
            self._rewrite(index, file.size_bytes)

    def _rewrite(self, index: int, before: int) -> None:
        state, self.rewrite = self._state, Rewrite(index, "running", before)
        _LOG.info("shrink_started", index=index, bytes=before)
        try:
            self._machine._rewrite(index, lambda: state.closing, partial(state.without_queries, QUERIES_WAIT_S))
        except NotRewritten as error:
            self.rewrite = Rewrite(index, "failed", before, before, redacted(error))
            if not state.closing:
                remedy = "remove the cause, then:  fencepost machine shrink"
                _LOG.warning("shrink_failed", index=index, error=error, next_step=remedy)
        else:
            self.rewrite = Rewrite(index, "done", before, self._machine._file().size_bytes)
            _LOG.info("shrink_finished", index=index, bytes=self.rewrite.after_bytes)
