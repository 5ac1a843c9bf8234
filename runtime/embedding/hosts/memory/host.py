"""The host of a machine in memory (``MachineHost``)."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

from .....base.errors import SnapshotFailed
from .....raft.core.entry import Snapshot
from .....raft.node.apply.staging import Captured, OnCaptured
from .....raft.node.budget import BUDGET_NS
from ...applying.batches import Batch, Job, reaches_point, run_batch
from ..interface import Query, Site
from .state import EmbeddedMachine, Prepared


class MemoryHost:
    keeps_files = False
    batch_ns = BUDGET_NS
    adopted_is_whole = True
    is_closing = False

    def __init__(self, applier: EmbeddedMachine[Any, Any]) -> None:
        self.applier = applier

    @property
    def snapshot_bytes(self) -> int:
        return self.applier.snapshot_bytes

    def prepare(self, chunks: Iterable[bytes]) -> Prepared:
        return self.applier.prepare(chunks)

    def adopt(self, prepared: Prepared) -> int:
        self.applier.adopt(prepared)
        return self.applier.version

    def start(self, site: Site) -> None:
        pass

    def install(self, snapshot: Snapshot | None, done: Callable[[str], None]) -> None:
        done("")

    def wants(self, job: Job) -> bool:
        return True

    def apply(self, job: Job, done: Callable[[Batch], None]) -> None:
        applier = self.applier
        batch = run_batch(applier, job, applier.apply if applier.intercept is None else applier.apply_intercepted)
        if reaches_point(job, batch):
            batch.digest = applier.state_digest()
        done(batch)

    def capture(self, whole: bool, done: OnCaptured) -> None:
        try:
            outcome: Captured | SnapshotFailed = Captured(self.applier.snapshot())
        except SnapshotFailed as error:
            outcome = error
        done(outcome)

    def read(self, query: Query, staged_index: int) -> None:
        if not query.answer.done():
            query.answer.set_result((query.function(), staged_index, None))

    def stop(self) -> None:
        pass

    async def close(self) -> None:
        pass
