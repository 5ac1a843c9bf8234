"""Keeps a replay from changing what a machine in memory had at its last planned stop.

The log is replayed as ever, and the snapshot of that stop is restored only if the replay arrives at another state. So a
program whose ``snapshot`` or ``restore`` is wrong loses nothing by a restart. The snapshot is restored over the
replayed state, and the log stays, so a part that the snapshot leaves out stays too.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import msgspec

from ....base.errors import ConfigurationError
from ....base.logs import get_logger
from ....outbox.state.codec import Enqueued
from ....raft.core.contents import Contents, Volume
from ....raft.core.entry import Entry
from ....raft.node.runner import run_on
from ....raft.node.snapshot_format import skip
from ...applying.applier import CannotApply
from ...applying.dedupe import Ids
from ...applying.snapshot_head import Head, read_head
from ..interface import Site
from .attributes import outlines, sizes
from .captures import Capture, Fingerprint, SavedState
from .kept_files import KeptFile
from .restoring import Restorer
from .state import EmbeddedMachine

NO_DIGEST = b"\x82"
"""The digest of a state that the snapshot may yet replace. Nodes compare only digests with the same first byte."""

_LOG = get_logger("fencepost.embedding")


class Stop(msgspec.Struct, frozen=True):
    """The first part of the file ``last-snapshot``. The ids and the application's chunks are the other two."""

    index: int
    term: int
    build: str
    placed: tuple[int, int]
    unplaced: list[Enqueued]
    """What the machine had enqueued after the position ``placed``. The log has a copy of all that came before."""
    cleared: list[str]
    """The attributes that something other than ``apply`` had made smaller, as a program does that tidies up."""
    outlines: dict[str, int]
    base: int = 0
    """The index of the node's snapshot. The file lacks that one's volumes of ids, which may be very large."""


class Overlay:
    is_kept = False
    """Whether the state after ``stop.index`` is known to be the first one, whatever results the replay has given."""
    is_restored = False
    """Whether that took a restore."""

    def __init__(
        self, file: KeptFile, machine: Any, applier: EmbeddedMachine[Any, Any], stop: Stop, state: Fingerprint
    ) -> None:
        self.file, self.stop, self.state, self._machine, self._applier = file, stop, state, machine, applier
        self._unplaced: dict[int, list[Enqueued]] = {}
        for each in stop.unplaced:
            self._unplaced.setdefault(each.index, []).append(each)
        self._failure: CannotApply | None = None
        self._at_start = outlines(machine)
        self._volumes: list[Volume] = []
        """Those of the snapshot from which the replay has begun. A replay with other logic may rewrite them."""

    @staticmethod
    def read(file: KeptFile) -> tuple[Stop, Fingerprint] | None:
        """Verify the file, on any thread. Raises :class:`StorageError` or ``msgspec.DecodeError``."""
        found = file.read(b"".join, skip, Capture().read)
        return None if found is None else (msgspec.msgpack.decode(found[0], type=Stop), found[2])

    def apply(self, apply: Callable[[Entry], bytes], entry: Entry) -> bytes:
        """Replay an entry from before the stop. It neither fails, nor gets a command executed that it did not have."""
        applier = self._applier
        self._volumes = self._volumes or applier.ids.volumes
        try:
            result = apply(entry)
        except CannotApply as failure:
            if not (failure.error and failure.copy_helps):
                raise
            result, self._failure = b"", self._failure or failure
            applier.version = max(applier.version, failure.version)
        if applier.enqueued or entry.index in self._unplaced:
            placed = [each for each in applier.enqueued if (each.index, each.number) <= self.stop.placed]
            applier.enqueued = placed + self._unplaced.get(entry.index, [])
        return result

    async def settle(self, site: Site, initial: SavedState | None) -> None:
        """Call this when the replay has reached the stop. It is cancelled if a copy replaces the state meanwhile."""
        applier, ids = self._applier, self._applier.ids
        volumes, self._volumes = self._volumes or ids.volumes, []

        def check() -> None:
            if applier.ids is not ids or site.loop.stopped:
                raise asyncio.CancelledError

        with closing(Restorer(self._machine, site.directory.path, site.make_runner("initial-state"), check)) as tool:
            reproduces = await Capture().take(self._machine, tool.runner) == self.state
            first = None if reproduces else tool.new_state()
            head, first_ids = await run_on(tool.runner, lambda: self._load(first, volumes))
            doubt = self._left_out() if first is None else await self._restore(tool, first, initial)
            check()
        failure, self._failure, self.is_kept = self._failure, None, not doubt
        self.is_restored = self.is_kept and not reproduces
        if self.is_kept:
            applier.take_ids(head, first_ids)
        elif failure is not None:
            raise self._refusal(f"entry {failure.index} now raises, and {doubt}") from failure.__cause__
        else:
            _LOG.warning("last_snapshot_not_used", reason=doubt, next_step="none; the replay's results are compared")

    def _load(self, into: SavedState | None, volumes: list[Volume]) -> tuple[Head, Ids]:
        def head(chunks: Iterator[bytes]) -> tuple[Head | None, Ids]:
            own = Contents.of(chunks)
            return read_head(iter(own.body), [*own.volumes, *volumes], self._applier.program, on_disk=False)

        found = self.file.read(skip, head, skip if into is None else into.read)
        if found is None:
            raise self._refusal("its last snapshot was deleted while the node ran")
        loaded: tuple[Head, Ids] = found[1]
        return loaded

    def _left_out(self) -> str:
        """With equal snapshots, an attribute that the replay has filled differently must be missing from both."""
        now = outlines(self._machine)
        first = {name: each for name, each in self.stop.outlines.items() if name not in self.stop.cleared}
        names = [name for name in first if name in now and now[name] not in (first[name], self._at_start.get(name))]
        return f"it leaves out the attribute {names[0]}, which now has another value" if names else ""

    async def _restore(self, tool: Restorer, first: SavedState, initial: SavedState | None) -> str:
        """Restore ``first``. Otherwise leave the replayed state, and return why."""
        if initial is None or (replayed := await tool.save()) is None:
            return "the machine gives no snapshot"
        if self.stop.build == self._applier.program.build and first.differs_in_order(replayed):
            return "it differs from the replayed state only in its order"
        cleared = self._look_at_cleared()
        # A restore that adds to the state, or does nothing, shows here. It has then done no harm yet.
        emptied = await tool.restore(initial)
        if emptied is None or emptied == replayed.fingerprint != initial.fingerprint:
            doubt = "restore does not replace the state"
        elif emptied.size != initial.fingerprint.size and not await tool.go_back(replayed):
            raise self._refusal("restore replaces only a part of the state")
        elif (after := await tool.restore_and_save(first)) is None or after.fingerprint == emptied != self.state:
            doubt = "restore cannot read it"
        elif self._look_at_cleared() != cleared:
            doubt = "the program had removed a part of the state outside of apply"
        elif await tool.has_lost_names(initial, replayed, after):
            doubt = "after restore, the state lacks a name that this release starts with"
        else:
            _LOG.info("last_snapshot_used", index=self.stop.index)
            return ""
        if not await tool.go_back(replayed):
            raise self._refusal(f"{doubt}, and has changed the replayed state")
        return doubt

    def _look_at_cleared(self) -> list[tuple[int | None, ...]]:
        """A restore changes this only if a cleared attribute is a part of the state, and not just a queue or cache."""
        views = sizes(self._machine), outlines(self._machine)
        return [tuple(view.get(name) for view in views) for name in self.stop.cleared]

    def _refusal(self, why: str) -> ConfigurationError:
        return ConfigurationError(
            f"{self._applier.name} cannot get back the state of its last stop: {why}",
            next_step=f"start the earlier release or a corrected one; or to rely on the log, delete {self.file.path}",
        )
