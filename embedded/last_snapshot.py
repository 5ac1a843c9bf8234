"""The snapshot at a planned stop, which keeps the next release from changing what a machine in memory has done."""

import asyncio
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgspec

from ..base.errors import SnapshotFailed, StateDiverged, StorageError
from ..base.logs import get_logger
from ..base.redaction import redacted
from ..machines.hosts.memory.attributes import outlines
from ..machines.hosts.memory.captures import Capture, Fingerprint
from ..machines.hosts.memory.host import MemoryHost
from ..machines.hosts.memory.kept_files import KeptFile
from ..machines.hosts.memory.overlay import Overlay, Stop
from ..machines.hosts.memory.reuse import MachineUse
from ..outbox.state.codec import Enqueued
from ..raft.core.contents import Contents
from ..raft.core.entry import Snapshot
from ..raft.core.events import CompactLog, SnapshotOnly
from ..raft.core.snapshot import label_at
from ..raft.node.observers import LoopObserver
from ..raft.node.runner import BlockingRunner, run_on
from ..server.node import Server
from ..storage.directory.formatting import LAST_SNAPSHOT

WRITE_S = 20.0
"""How long the stop waits for the snapshot to be written, once the machine's ``snapshot`` has returned."""
CATCH_UP_S = 0.5
"""How long the stop waits, before it takes the snapshot, for the log's last entries to be committed and applied."""
_POLL_S = 0.005

_LOG = get_logger("fencepost.embedding")


class LastSnapshot(LoopObserver):
    def __init__(
        self,
        server: Server,
        machine: Any,
        host: MemoryHost,
        use: MachineUse,
        make_runner: Callable[[], BlockingRunner],
        *,
        replaces_log: bool,
    ) -> None:
        """With ``replaces_log``, it is an ordinary snapshot. Otherwise the next start makes an ``Overlay`` of it."""
        self._server, self._machine, self._host, self._use = server, machine, host, use
        self._make_runner, self._replaces_log = make_runner, replaces_log
        self._file = KeptFile(server.directory, LAST_SNAPSHOT)
        self._is_over = False

    def read(self) -> tuple[Stop, Fingerprint] | None:
        """This blocks."""
        try:
            return Overlay.read(self._file)
        except (StorageError, msgspec.DecodeError) as error:
            _LOG.warning("last_snapshot_not_used", reason=str(error), next_step="none; the log is replayed")
            return None

    def start(self, found: tuple[Stop, Fingerprint] | None) -> None:
        """Call this with the result of ``read``, once the node is loaded, and before it runs."""
        server = self._server
        assert server.replays is not None
        if found and self._lies_ahead(found[0]):
            self._host.overlay = Overlay(self._file, self._machine, self._host.applier, *found)
            server.replays.expect(self._host.overlay)
            server.loop.observe(self)
        elif found:
            self._file.remove()
        if server.raft.stored_snapshot:  # It may be from an earlier release, so a new member must not begin without it.
            server.loop.feed(SnapshotOnly(server.loop.now(), 1))
        if self._replaces_log:
            self._compact_if_due()
        server.last_steps.append(self._take)

    def _lies_ahead(self, stop: Stop) -> bool:
        raft = self._server.raft
        return stop.base <= raft.stored_snapshot_index < stop.index and raft.log.matches(stop.index, stop.term)

    def before_turn_ends(self, now: int) -> None:
        """Delete the file once an ordinary snapshot covers it, unless a rebuild is still on its way there."""
        overlay, snapshot, staging = self._host.overlay, self._server.raft.snapshot, self._server.staging
        if overlay is None or snapshot is None or staging is None or staging.busy:
            return
        if overlay.stop.index <= min(snapshot.last_index, staging.staged_index):
            self._host.overlay = None
            self._file.remove()

    def stopped(self) -> None:
        """A state that the other nodes have outvoted must not come back at the next start."""
        if (failed := self._server.loop.failed).done() and isinstance(failed.result(), StateDiverged):
            self._file.remove()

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
        covered = max(server.raft.stored_snapshot_index, overlay.stop.index if (overlay := self._host.overlay) else 0)
        if server.staging.last_proposal <= covered or not (self._use.initial or self._replaces_log):
            return
        try:
            if reason := self._objection():
                return _not_taken(reason)
            label = label_at(server.raft, server.applier.last_applied)
            if self._replaces_log:
                writing = server.snapshots.write_last(label, server.applier.capture(self._host.applier.snapshot()))
            else:
                writing = self._write(label, *self._host.applier.snapshot_parts())
            async with asyncio.timeout(WRITE_S):
                await writing
        except TimeoutError:
            _not_taken(f"writing it has taken more than {WRITE_S:g} s")
        except (SnapshotFailed, StorageError) as error:
            _not_taken(redacted(error))

    async def _write(self, label: Snapshot, head: Contents, chunks: Iterable[bytes]) -> None:
        outbox, host, runner = self._server.machine, self._host, self._make_runner()
        unplaced = [each for each in outbox.index_queue.values() if type(each) is Enqueued]
        base = self._server.raft.stored_snapshot
        stored = {each.name for each in Contents.of(self._server.snapshot_store.contents(base)).volumes} if base else ()
        ids = Contents([each for each in head.volumes if each.name not in stored], head.body)
        look = sorted(host.cleared()), outlines(self._machine), base.last_index if base else 0
        stop = Stop(label.last_index, label.last_term, host.applier.program.build, outbox.placed, unplaced, *look)
        chunks = self._checked(chunks, may_be_initial=host.apply_has_shrunk and not stop.cleared)
        try:
            await run_on(runner, lambda: self._file.write([msgspec.msgpack.encode(stop)], ids, chunks))
        finally:
            self._is_over = True
            runner.stop()

    def _checked(self, chunks: Iterable[bytes], *, may_be_initial: bool) -> Iterator[bytes]:
        seen = Capture()
        for chunk in chunks:
            if self._is_over:
                raise TimeoutError
            seen.add(chunk)
            yield chunk
        if seen.fingerprint == self._use.initial and not (may_be_initial and seen.fingerprint.size):
            raise SnapshotFailed("it shows only the initial state, so it may be a stub, or the state was cleared")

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

    def _objection(self) -> str:
        """Why no snapshot should be taken, or empty. It would preserve a wrong state that a replay could correct."""
        server, raft, applier, staging = self._server, self._server.raft, self._server.applier, self._server.staging
        assert staging is not None
        index = applier.last_applied
        if server.loop.failed.done() or staging.failure or applier.unavailable:
            return "the state machine has failed or is stalled"
        if staging.busy or staging.staged_index != index or staging.withholds():
            return "the other nodes have not confirmed the latest results"
        if staging.is_replaying or index < raft.log.window_start - 1 or not raft.configuration_at(index)[1].voters:
            return "the node is still catching up"
        if staging.applier.program.version > staging.version:
            return "the cluster has not reached this program's version, so it may still be rolled back"
        return "the state differs from another node's" if server.divergence.differs_from() else ""


def _not_taken(reason: str) -> None:
    _LOG.warning("last_snapshot_not_taken", reason=reason, next_step="none; the next start replays the log")
