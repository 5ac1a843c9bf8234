"""The host of a machine in memory (``MachineHost``)."""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

from ....api.status import Check
from ....base.errors import ConfigurationError, NotFound, SnapshotFailed
from ....raft.core.entry import Entry, Snapshot
from ....raft.node.apply.staging import Captured, OnCaptured
from ....raft.node.budget import BUDGET_NS
from ....storage.failures import out_of_descriptors
from ....storage.shortage import shortage_behind
from ...applying.batches import Batch, Job, reaches_point, run_batch
from ...applying.snapshot_head import Position
from ...applying.trials import Trial, Tried
from ..interface import Answer, Clearance, Query, Site
from .attributes import shrunk, sizes
from .captures import SavedState
from .overlay import NO_DIGEST, Overlay
from .state import EmbeddedMachine, Prepared

STRIDE_ENTRIES = 16
"""A batch reads the clock only after this many entries, because that costs about as much as a simple command."""


class MemoryHost:
    kind = "memory"
    keeps_files = False
    damage = rewrite = state_space = None
    batch_ns = BUDGET_NS
    entry_ns_min = 0
    refusal = ""
    adopted_is_whole = True
    is_closing = False
    is_empty = True
    stored = Position()
    overlay: Overlay | None = None

    def __init__(self, machine: Any, applier: EmbeddedMachine[Any, Any], initial: Callable[[], SavedState]) -> None:
        """``initial`` gives the application's state from before the first entry, or raises ConfigurationError."""
        self._machine, self.applier = machine, applier
        self._initial = initial
        self._settling: asyncio.Task[None] | None = None
        self._sizes: dict[str, int] = {}
        """The sizes of the machine's attributes after the last batch. Empty if a snapshot has replaced them since."""
        self._cleared: set[str] = set()
        self.apply_has_shrunk = False
        """Whether ``apply`` has made an attribute smaller. It may then have brought the initial state back."""

    def cleared(self) -> set[str]:
        """The attributes that something other than this node has ever made smaller."""
        if self._sizes:
            self._cleared.update(shrunk(self._sizes, sizes(self._machine)))
        return self._cleared

    @property
    def snapshot_bytes(self) -> int:
        return self.applier.snapshot_bytes

    @property
    def stuck_queries(self) -> list[str]:
        return []

    def query_counts(self) -> dict[str, int]:
        return {}

    def file_bytes(self) -> dict[str, int]:
        return {}

    def checks(self) -> dict[str, Check]:
        return {}

    def admit(self, size: int) -> None:
        pass

    def prepare(self, chunks: Iterable[bytes]) -> Prepared:
        return self.applier.prepare(chunks)

    def adopt(self, prepared: Prepared) -> int:
        self._sizes = {}
        self.applier.adopt(prepared)
        return self.applier.version

    def start(self, site: Site) -> None:
        self._site = site

    def install(self, snapshot: Snapshot | None, done: Callable[[str], None], *, is_wrong: bool) -> None:
        done("")

    def rewind(self, snapshot: Snapshot | None, done: Callable[[str], None]) -> None:
        site, applier, runner = self._site, self.applier, self._site.make_runner("rebuilding")
        ids, self._sizes = applier.ids, {}

        def load() -> tuple[Prepared | None, list[bytes]]:
            prepared = site.prepare_snapshot(snapshot, applier.prepare) if snapshot else None
            return (prepared, []) if prepared and prepared.head else (None, list(self._initial().chunks()))

        def loaded(result: Any, error: BaseException | None) -> None:
            if site.loop.stopped or applier.ids is not ids:  # A received snapshot has replaced the state meanwhile.
                return
            if isinstance(error, NotFound):
                return done("the snapshot from which to rebuild the state was deleted")
            if error is not None:
                return site.loop.fail(error)
            if result[0] is not None:
                applier.adopt(result[0])
            else:
                applier.restore_application(result[1])
                applier.forget_entries()
            return done("")

        runner.run(load, site.loop.guarded(loaded))
        runner.stop()

    def wants(self, job: Job) -> bool:
        return True

    def apply(self, job: Job, done: Callable[[Batch], None]) -> None:
        applier, first = self.applier, job.entries[0].index
        apply = applier.apply if applier.intercept is None else self._intercepted
        overlay = self.overlay if self.overlay and first <= self.overlay.stop.index else None
        if overlay is not None:
            apply = partial(overlay.apply, apply)
            if overlay.stop.index < job.entries[-1].index:
                job = job._replace(entries=job.entries[: overlay.stop.index + 1 - first], ends_at_point=False)
        batch = Batch(job.entries[-1].index)
        self.cleared()
        before = self._sizes or sizes(self._machine)
        try:
            run_batch(applier, job, batch, apply, lambda scan: None, STRIDE_ENTRIES, isolates_migrations=False)
            if reaches_point(job, batch):
                batch.digest = applier.state_digest() if overlay is None else NO_DIGEST
        except Exception as error:
            if (shortage := shortage_behind(error)) is None:
                raise
            if not self._can_rewind():
                raise out_of_descriptors(shortage, f"{applier.name}.apply") from error
            batch = Batch(job.entries[0].index - 1, lost_to=error)
        if overlay is not None and batch.last_index == overlay.stop.index:
            self._sizes = {}
            self._settling = self._site.loop.event_loop.create_task(self._settle(overlay, partial(done, batch)))
            return
        if batch.results or self._sizes:
            self._sizes = sizes(self._machine)
            self.apply_has_shrunk = self.apply_has_shrunk or bool(shrunk(before, self._sizes))
        done(batch)

    async def _settle(self, overlay: Overlay, done: Callable[[], None]) -> None:
        loop, initial = self._site.loop, None
        with suppress(ConfigurationError):
            initial = self._initial()
        try:
            await overlay.settle(self._site, initial)
        except Exception as error:
            loop.fail(error)
        else:
            self._sizes = sizes(self._machine)
            loop.guarded(done)()

    def _can_rewind(self) -> bool:
        """Whether the state can be rebuilt from a snapshot and the log.

        An empty snapshot suggests that ``snapshot`` and ``restore`` are stubs. A rebuild would then apply entries
        twice.
        """
        with suppress(ConfigurationError):
            return self.applier.program.abandons or self.snapshot_bytes > 0 or self._initial().fingerprint.size > 0
        return False

    def _intercepted(self, entry: Entry) -> bytes:
        return (self.applier.intercept or self.applier.apply)(entry)

    def try_out(self, trial: Trial, done: Callable[[Tried], None]) -> None:
        raise AssertionError("only a SqliteMachine can run proposals on the leader")

    def capture(self, whole: bool, clearance: Clearance, done: OnCaptured) -> None:
        try:
            outcome: Captured | SnapshotFailed = Captured(self.applier.snapshot())
        except SnapshotFailed as error:
            outcome = error
        done(outcome)

    def verify(self, ends: Callable[[], bool], done: Callable[[None], None]) -> None:
        done(None)

    def read(self, query: Query, staged_index: int) -> None:
        if query.answer.done():
            return
        try:
            answer: Answer = query.function(), staged_index, None
        except Exception as error:  # This fails only the read.
            answer = None, staged_index, error
        query.answer.set_result(answer)

    def stop(self) -> None:
        if self._settling is not None:
            self._settling.cancel()

    async def close(self) -> None:
        if self._settling is not None:
            await asyncio.wait([self._settling])
