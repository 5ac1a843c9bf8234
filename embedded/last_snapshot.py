"""``snapshot_at_stop``: the next release starts from this snapshot, and so does not apply old entries again."""

import asyncio
from collections.abc import Callable
from typing import Any

from ..base.errors import SnapshotFailed, StorageError
from ..base.logs import get_logger
from ..base.redaction import redacted
from ..machines.hosts.memory.state import EmbeddedMachine
from ..raft.core.events import CompactLog
from ..raft.core.snapshot import label_at
from ..server.node import Server

WRITE_S = 3.0
"""How long the stop waits for the snapshot to be written, once the machine's ``snapshot`` has returned."""
CATCH_UP_S = 0.5
"""How long the stop waits, before it takes the snapshot, for the log's last entries to be committed and applied."""
_POLL_S = 0.005

_LOG = get_logger("fencepost.embedding")


class LastSnapshot:
    def __init__(self, server: Server, machine: EmbeddedMachine[Any, Any]) -> None:
        self._server, self._machine = server, machine

    def start(self) -> None:
        """Call this once the node is loaded, and before it runs."""
        self._compact_if_due()
        self._server.last_steps.append(self._take)

    def _compact_if_due(self) -> None:
        """Compact the log behind the snapshot of the last stop.

        Compaction usually follows an ordinary snapshot. A node that stops often never gets as far as the next of those.
        """
        loop, raft = self._server.loop, self._server.raft
        index, options = raft.stored_snapshot_index, raft.options
        through = raft.sizes.cut(index) if options.snapshot_entries or options.snapshot_bytes else 0
        if 0 < options.snapshot_entries <= index - options.retained_entries - raft.log.previous_index:
            through = max(through, index - options.retained_entries)
        if through > raft.log.previous_index:
            loop.feed(CompactLog(loop.now(), through))

    async def _take(self) -> None:
        server = self._server
        await self._stop_at_rest()
        assert server.staging is not None
        if server.staging.last_proposal <= server.raft.stored_snapshot_index:
            return
        try:
            if reason := await self._objection():
                return _not_taken(reason)
            label = label_at(server.raft, server.applier.last_applied)
            contents = server.applier.capture(self._machine.snapshot())
            async with asyncio.timeout(WRITE_S):
                await server.snapshots.write_last(label, contents)
        except TimeoutError:
            _not_taken(f"writing it has taken more than {WRITE_S:g} s")
        except (SnapshotFailed, StorageError) as error:
            _not_taken(redacted(error))

    async def _stop_at_rest(self) -> None:
        """Stop the node's loop between two batches, so that the state is that of the applied index."""
        loop, raft, now = self._server.loop, self._server.raft, self._server.loop.event_loop.time

        async def wait_while(condition: Callable[[], object]) -> None:
            """Poll, because no single event covers these conditions, and the wait is short."""
            deadline = now() + CATCH_UP_S
            while condition() and not (loop.stopped or loop.applier.unavailable) and now() < deadline:  # noqa: ASYNC110
                await asyncio.sleep(_POLL_S)

        if not loop.stopped:
            loop.apply_promptly()
        # Wait for the whole log, because other nodes may already have answered the callers of its last entries.
        last_index = raft.log.last_index
        await wait_while(lambda: loop.applier.last_applied < (last_index if raft.leader else raft.apply_reported))
        loop.executor.backlog.when_at_rest(loop.stop)
        await wait_while(lambda: True)
        loop.stop()

    async def _objection(self) -> str:
        """Why no snapshot should be taken, or empty. It would preserve a wrong state that a replay could correct."""
        server, raft, applier, staging = self._server, self._server.raft, self._server.applier, self._server.staging
        assert staging is not None
        assert server.replays is not None
        index = applier.last_applied
        if server.loop.failed.done() or staging.failure or applier.unavailable:
            return "the state machine has failed or is stalled"
        if staging.busy or staging.staged_index != index or staging.withholds():
            return "the other nodes have not confirmed the latest results"
        if index < raft.log.window_start - 1 or not raft.configuration_at(index)[1].voters:
            return "the node is still catching up"
        if staging.applier.program.version > staging.version:
            return "the cluster has not reached this program's version, so it may still be rolled back"
        await server.replays.catch_up()
        if server.replays.difference:
            return "the replay has changed results"
        return "the state differs from another node's" if server.divergence.differs_from() else ""


def _not_taken(reason: str) -> None:
    _LOG.warning("last_snapshot_not_taken", reason=reason, next_step="none; the next start replays the log")
