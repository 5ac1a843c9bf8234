"""Runs a batch of entries through a machine. Both hosts do that in the same way."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ...api.proposals.envelope import decode_version, proposal_in
from ...outbox.state.codec import Enqueued
from ...raft.core.entry import Entry, EntryKind
from .applier import CannotApply, Orders, ProposalApplier
from .marks import ENQUEUES, Marks

BATCH_RESULT_BYTES = 4 << 20
"""A batch ends once its results and the payloads that it has enqueued have this size."""
_EMBEDDED = int(EntryKind.EMBEDDED)


class Job(NamedTuple):
    entries: list[Entry]
    """Consecutive entries of any kinds."""
    ends_at_point: bool
    """Whether the batch must compute the state's digest after the last entry."""
    snapshot_index: int
    """The index of the last entry that the node's newest snapshot covers."""
    has_time: Callable[[], bool]
    orders: Orders


@dataclass(slots=True)
class Batch:
    """What has become of the entries of a job up to ``last_index``."""

    last_index: int
    results: list[bytes] = field(default_factory=list)
    """One result for each entry that belongs to the application's machine."""
    enqueued: dict[int, Sequence[Enqueued]] = field(default_factory=dict)
    versions: dict[int, int] = field(default_factory=dict)
    """The machine's new version, by the index of the entry that has raised it."""
    marks: Marks = field(default_factory=dict)
    """With votes, one for each of the machine's entries and each scan. Otherwise only for the entries that enqueue."""
    scanned: tuple[int, tuple[str, bytes] | None] | None = None
    """The index of the last scan, and where the next one would begin."""
    contradicted: int = 0
    """The first entry that the log has abandoned although the machine's files have applied it, or 0."""
    left_out: list[int] = field(default_factory=list)
    """The entries that the machine's files show as passed but not applied. A replay after a restart finds them."""
    is_edited: bool = False
    """Whether another program may have written to the machine's files since the previous batch."""
    digest: bytes | None = None
    failure: CannotApply | None = None
    """Why the next entry could not be applied."""
    lost_to: Exception | None = None
    """The error, if a lack of file descriptors has ended the batch. No entry is to blame, so the batch is repeated."""


def run_batch(
    applier: ProposalApplier[Any, Any],
    job: Job,
    batch: Batch,
    apply: Callable[[Entry], bytes],
    scan: Callable[[Entry], None],
    stride: int,
    *,
    isolates_migrations: bool,
) -> None:
    """Fill ``batch``, trying at least the first entry, and looking at the time after each ``stride`` entries.

    ``apply`` passes an entry to ``applier``. Both it and ``scan`` may set that entry's mark.
    """
    size, version, until_look, add_result = 0, applier.version, stride, batch.results.append
    applier.orders, votes, scans, marks = job.orders, job.orders.votes, job.orders.scans, batch.marks
    isolates_migration = isolates_migrations and job.orders.rules >= 3 and version < applier.program.version
    for entry in job.entries:
        if entry.kind != _EMBEDDED:
            if votes and entry.index in scans:
                marks[entry.index] = 0
                scan(entry)
            continue
        is_alone = isolates_migration and decode_version(proposal_in(entry.data)) is not None
        if is_alone and batch.results:
            batch.last_index = entry.index - 1
            return
        try:
            add_result(result := apply(entry))
        except CannotApply as failure:
            batch.last_index, batch.failure = entry.index - 1, failure
            return
        size += len(result)
        if made := applier.enqueued:
            batch.enqueued[entry.index] = made
            marks[entry.index] = marks.get(entry.index, 0) | ENQUEUES
            size += sum([len(each.payload) for each in made])
        elif votes and entry.index not in marks:
            marks[entry.index] = 0
        if applier.version != version:
            version = batch.versions[entry.index] = applier.version
        until_look = until_look - 1 or stride
        if is_alone or size > BATCH_RESULT_BYTES or (until_look == stride and not job.has_time()):
            batch.last_index = entry.index
            return


def reaches_point(job: Job, batch: Batch) -> bool:
    return job.ends_at_point and batch.last_index == job.entries[-1].index
