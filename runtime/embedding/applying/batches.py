"""Runs a batch of entries through a machine. Both hosts do that in the same way."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ....outbox.state.codec import Enqueued
from ....raft.core.entry import Entry, EntryKind
from .applier import CannotApply, Orders, ProposalApplier
from .marks import ENQUEUES, Marks

BATCH_RESULT_BYTES = 4 << 20
"""A batch ends once its results and the payloads that it has enqueued have this size."""
_EMBEDDED = int(EntryKind.EMBEDDED)


class Job(NamedTuple):
    entries: list[Entry]
    """Consecutive entries of any kinds."""
    ends_at_point: bool
    """Whether the state's digest is wanted after the last of them."""
    snapshot_index: int
    """What the node's newest snapshot covers."""
    has_time: Callable[[], bool]
    orders: Orders


@dataclass(slots=True)
class Batch:
    """What has become of the entries of a job up to ``last_index``."""

    last_index: int
    results: list[bytes] = field(default_factory=list)
    """One for each of the machine's entries."""
    enqueued: dict[int, Sequence[Enqueued]] = field(default_factory=dict)
    versions: dict[int, int] = field(default_factory=dict)
    """The machine's new version, by the index of the entry that has raised it."""
    marks: Marks = field(default_factory=dict)
    """With votes, one for each of the machine's entries and each scan. Otherwise only for the entries that enqueue."""
    scanned: tuple[int, tuple[str, bytes] | None] | None = None
    """The index of the last scan, and where the next one would begin."""
    contradicted: int = 0
    """An abandoned entry that the machine's files have applied."""
    digest: bytes | None = None
    failure: CannotApply | None = None
    """Why the next entry could not be applied."""


def run_batch(
    applier: ProposalApplier[Any, Any],
    job: Job,
    apply: Callable[[Entry, Batch], bytes],
    scan: Callable[[Entry, Batch], None],
) -> Batch:
    """Try at least the first entry. ``apply`` passes an entry to ``applier``. Both it and ``scan`` may set its mark."""
    batch, size, version, has_time = Batch(job.entries[-1].index), 0, applier.version, job.has_time
    applier.orders, votes, scans, marks = job.orders, job.orders.votes, job.orders.scans, batch.marks
    for entry in job.entries:
        if entry.kind != _EMBEDDED:
            if votes and entry.index in scans:
                marks[entry.index] = 0
                scan(entry, batch)
            continue
        try:
            batch.results.append(result := apply(entry, batch))
        except CannotApply as failure:
            batch.last_index, batch.failure = entry.index - 1, failure
            break
        size += len(result)
        if made := applier.enqueued:
            batch.enqueued[entry.index] = made
            marks[entry.index] = marks.get(entry.index, 0) | ENQUEUES
            size += sum([len(each.payload) for each in made])
        elif votes:
            marks.setdefault(entry.index, 0)
        if applier.version != version:
            version = batch.versions[entry.index] = applier.version
        if size > BATCH_RESULT_BYTES or not has_time():
            batch.last_index = entry.index
            break
    return batch


def reaches_point(job: Job, batch: Batch) -> bool:
    return job.ends_at_point and batch.last_index == job.entries[-1].index
