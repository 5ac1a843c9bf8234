"""Applying committed entries to the state machines, strictly in order, each exactly once."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from itertools import chain, groupby
from operator import attrgetter
from typing import Any, NamedTuple, Protocol, runtime_checkable

from ....base.errors import SnapshotFailed, UnknownEntry
from ...core.contents import Contents, Volume
from ...core.entry import Entry, EntryKind
from ...ports import Machine
from ..snapshot_format import decode_snapshot, encode_snapshot
from .cluster import ClusterMachine
from .digests import POINT_ENTRIES, Digests
from .staging import Captured, Condition, OnCaptured, Phase, StagingMachine

_KIND = attrgetter("kind")

RAFTS_OWN = frozenset({int(EntryKind.NO_OP), int(EntryKind.CONFIGURATION)})
"""The kinds of entries that Raft uses itself and does not pass to a state machine."""


@runtime_checkable
class PreparingMachine(Protocol):
    """A state machine that restores a snapshot in two steps.

    The slow step, ``prepare``, changes nothing and may run on any thread.
    """

    def prepare(self, chunks: Iterable[bytes]) -> Any: ...

    def adopt(self, prepared: Any) -> None:
        """Replace the state. Must be fast and must not fail.

        The machine may move its old state into ``prepared``. If ``prepared`` has a ``discard()`` method, that is then
        called on another thread to free the old state.
        """


@runtime_checkable
class BatchingMachine(Protocol):
    """A machine that applies a run of entries in one call. Its ``prepare`` gets the snapshot's volumes too."""

    last_applied: int
    """Tells how far a batch got if it raised."""

    def apply_batch(self, entries: list[Entry]) -> list[Any]: ...


@runtime_checkable
class CheckingMachine(Protocol):
    """A machine that cannot apply arbitrary bytes. Clients' proposals are checked before they reach the log."""

    def check_proposal(self, data: bytes) -> bytes:
        """Return the entry to append, or raise :class:`CommandInvalid`. Must not depend on the state, nor change it."""


@runtime_checkable
class DigestingMachine(Protocol):
    """A machine whose state is compared between nodes."""

    def state_digest(self) -> bytes:
        """A short digest whose first byte is its version. Must be fast: it runs on the node's loop."""


@runtime_checkable
class LevelAwareMachine(Protocol):
    """A machine whose behaviour depends on the feature level."""

    def level_raised(self, level: int, index: int) -> None:
        """Called in log order, when the entry at ``index`` raises the level.

        It is not called on restore, so the machine must keep the level in its snapshot.
        """


class PreparedState(NamedTuple):
    """The decoded and verified state of all machines in a snapshot."""

    by_kind: dict[int, Any]

    def discard(self) -> None:
        """Free the prepared state or, after ``adopt``, the replaced state. Do not call this on the node's loop."""
        while self.by_kind:
            _, state = self.by_kind.popitem()
            if hasattr(state, "discard"):
                state.discard()


class Applier:
    """Passes each entry to the machine for its kind. An unknown or failing entry is never skipped: it stops the node.

    A machine with a ``since_level`` attribute is left out of applying, snapshots and digests below that feature level.
    The ``prepare`` of one that stages, or has the attribute ``takes_volumes``, gets the snapshot's volumes too.
    """

    def __init__(self, machines: Mapping[int, Machine | StagingMachine], *, point_entries: int = POINT_ENTRIES) -> None:
        """The state's digests are computed after every ``point_entries`` entries."""
        self.cluster = ClusterMachine()
        # The cluster's state comes first in a snapshot, so that a reader learns the level before anything else.
        self._all: dict[int, Any] = {int(EntryKind.CLUSTER): self.cluster}
        self._all |= {int(kind): machine for kind, machine in machines.items()}
        embedded: object = machines.get(EntryKind.EMBEDDED)
        self.check_proposal = embedded.check_proposal if isinstance(embedded, CheckingMachine) else None
        self.staging = embedded if isinstance(embedded, StagingMachine) else None
        self._activate()
        self.last_applied = 0
        self.condition = Condition()
        """That of the application's machine, which sets it."""
        self.point_entries = point_entries
        self._points: list[tuple[int, Digests]] = []

    @property
    def stalled(self) -> str:
        """Why this node applies nothing until a restart, a verdict or a copy helps; empty if it does."""
        phase, reason = self.condition
        return reason if reason and phase in (Phase.MISSING, Phase.STALLED) else ""

    @property
    def unavailable(self) -> str:
        """Why the application's state must not be read or captured; empty if it may be."""
        phase, reason = self.condition
        return reason if reason and phase is not Phase.LAGGING else ""

    def _at_level(self, level: int) -> dict[int, Machine]:
        return {kind: machine for kind, machine in self._all.items() if getattr(machine, "since_level", 1) <= level}

    def _activate(self) -> None:
        self._machines = self._at_level(self.cluster.level)
        self._apply = {kind: machine.apply for kind, machine in self._machines.items()}
        self._apply[int(EntryKind.CLUSTER)] = self._apply_cluster
        self._batching = {
            kind: machine for kind, machine in self._machines.items() if isinstance(machine, BatchingMachine)
        }
        self._digesting = {
            kind: machine for kind, machine in self._machines.items() if isinstance(machine, DigestingMachine)
        }

    def _apply_cluster(self, entry: Entry) -> bool:
        before = self.cluster.level
        result = self.cluster.apply(entry)
        if self.cluster.level > before:
            self._activate()
            for machine in self._machines.values():
                if isinstance(machine, LevelAwareMachine):
                    machine.level_raised(self.cluster.level, entry.index)
        return result

    def apply(self, entries: list[Entry]) -> list[Any]:
        """Apply the entries after ``last_applied``. Returns one result each, None for Raft's own entries."""
        first, every = entries[0].index, self.point_entries
        results: list[Any] = []
        for point in range(first + -first % every, entries[-1].index + 1, every):
            self._apply_all(entries[len(results) : point - first + 1], results)
            self._points.append((point, self.digests()))
        self._apply_all(entries[len(results) :], results)
        return results

    def digests(self) -> Digests:
        """The current digests by entry kind, for the machines that have one."""
        return {kind: machine.state_digest() for kind, machine in self._digesting.items()}

    def take_points(self) -> list[tuple[int, Digests]]:
        """The digests computed since the last call, each with its log index."""
        points, self._points = self._points, []
        return points

    def _apply_all(self, entries: list[Entry], results: list[Any]) -> None:
        for kind, run in groupby(entries, _KIND):
            if (machine := self._batching.get(kind)) is not None:
                try:
                    results += machine.apply_batch(list(run))
                finally:
                    self.last_applied = max(self.last_applied, machine.last_applied)
            else:
                self._apply_each(run, results.append)

    def _apply_each(self, entries: Iterable[Entry], append: Callable[[Any], None]) -> None:
        for entry in entries:
            apply = self._apply.get(entry.kind)
            if apply is not None:
                append(apply(entry))
            elif entry.kind in RAFTS_OWN:
                if entry.index == 1 and entry.kind == EntryKind.NO_OP and entry.data:
                    self._apply_cluster(entry)
                append(None)
            else:
                raise UnknownEntry(
                    f"entry {entry.index} of term {entry.term} is of kind {entry.kind}, which this node cannot apply",
                    next_step="install the version that wrote it; the node applies nothing past it",
                )
            self.last_applied = entry.index

    def capture_then(self, whole: bool, done: OnCaptured) -> None:
        """Capture the present state, and call ``done`` once it can be read. Nothing may be staged beyond it."""
        if self.staging is None:
            try:
                outcome: Captured | SnapshotFailed = Captured(self.capture())
            except SnapshotFailed as error:
                outcome = error
            return done(outcome)
        own: list[Iterable[bytes]] = []
        contents = self.capture(chain.from_iterable(own))

        def captured(part: Captured | SnapshotFailed) -> None:
            if isinstance(part, Captured):
                section = part.contents if isinstance(part.contents, Contents) else Contents((), part.contents)
                own.append(section.body)
                part = part._replace(contents=Contents([*contents.volumes, *section.volumes], contents.body))
            done(part)

        return self.staging.capture(whole, captured)

    def capture(self, embedded: Iterable[bytes] | None = None) -> Contents:
        """Capture all machines now. The snapshot contents may be consumed later, on another thread.

        ``embedded`` takes the place of the embedded machine's snapshot.
        """
        volumes: list[Volume] = []
        sections = []
        for kind, machine in self._machines.items():
            chunks = embedded if embedded is not None and kind == EntryKind.EMBEDDED else machine.snapshot()
            if isinstance(chunks, Contents):
                volumes += chunks.volumes
                chunks = chunks.body
            sections.append((kind, chunks))
        return Contents(volumes, encode_snapshot(sections))

    def prepare(self, contents: Iterable[bytes]) -> PreparedState:
        """Read and verify a snapshot's contents. Touches no machine: may run on any thread.

        Raises :class:`StorageCorrupt` or :class:`StorageFormatUnknown`, and what a machine raises.
        """
        parts = Contents.of(contents)
        volumes = list(parts.volumes)
        readers = {kind: partial(_read, machine, volumes) for kind, machine in self._all.items()}
        return PreparedState(decode_snapshot(parts.body, readers, self._all.keys() - self._at_level(1).keys()))

    def adopt(self, prepared: PreparedState, last_index: int) -> None:
        """Replace the state of all machines, or of none, by the state at ``last_index``."""
        machines = {kind: self._all[kind] for kind in prepared.by_kind}
        # Machines without a ``prepare`` step are restored first, because their decoding can still fail.
        for kind, machine in machines.items():
            if not isinstance(machine, PreparingMachine):
                machine.restore(prepared.by_kind[kind])
        for kind, machine in machines.items():
            if isinstance(machine, PreparingMachine):
                machine.adopt(prepared.by_kind[kind])
        self._activate()
        self.last_applied = last_index


def _read(machine: Machine, volumes: Iterable[Volume], chunks: Iterator[bytes]) -> Any:
    if isinstance(machine, BatchingMachine | StagingMachine) or getattr(machine, "takes_volumes", False):
        chunks = Contents(volumes, chunks)
    return machine.prepare(chunks) if isinstance(machine, PreparingMachine) else list(chunks)
