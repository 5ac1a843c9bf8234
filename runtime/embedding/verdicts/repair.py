"""What a node stores about its own state, and when it may take a copy after it has given way."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec
from msgspec.structs import replace

from ....base.logs import get_logger
from ....base.units import SECOND
from ....outbox.health.facts import Drift, Overruled
from ....raft.node.apply.staging import Phase
from ....raft.node.loop import RaftLoop
from ....storage.directory.formatting import MACHINE_STANDING
from ....storage.directory.identity import DataDirectory
from ....storage.statefiles import decode_state, read_optional, write_state

_LOG = get_logger("fencepost.embedding")

PAUSE_MAX_NS = 600 * SECOND
"""The pause between two copies begins at one election timeout, and doubles up to this."""
REST_FACTOR = 4
"""The pause is also this many times as long as the last copy took, so that a large state is copied rarely."""
SOUND_NS = 3600 * SECOND
"""After this time without a copy, the pause begins anew."""


class Standing(msgspec.Struct, frozen=True, omit_defaults=True):
    """The body of the file ``machine``. The other fields of release 0.7.0 are ignored."""

    differs_at: int = 0
    """The index at which the state was found to be wrong; 0 if it is not known to be."""
    difference: str = ""
    copied_at: int = 0
    """The index of the last copy that this node has taken."""
    overruled: Overruled | None = None
    """The first verdict against this node that may have been wrong, until an operator dismisses it."""
    overruled_at: int = 0
    """How far the log had been read then. A dismissal before this index was about something else."""
    drift: Drift = Drift()
    premature_skips: tuple[int, ...] = ()
    """The ``skip_entries`` that were given before this incarnation had such an entry."""


class StandingFile:
    def __init__(self, directory: DataDirectory, *, keeps_files: bool) -> None:
        self._directory, self._keeps_files = directory, keeps_files
        self._path = directory.path / MACHINE_STANDING
        data = read_optional(directory.disk, self._path)
        stored = decode_state(self._path, MACHINE_STANDING, data) if data is not None else {}
        self.standing = self._stored = msgspec.convert(stored, Standing)

    def premature(self, skip_entries: frozenset[int], last_index: int) -> frozenset[int]:
        """After a restore, the indexes are used again, and a setting that was left behind would hit other commands."""
        earlier, is_restored = self.standing.premature_skips, self._directory.incarnation > 1
        found = sorted(each for each in skip_entries if is_restored and (each > last_index or each in earlier))
        if found:
            _LOG.warning("skip_entries_ignored", entries=found, next_step="remove them; they are from before a restore")
        self.store(premature_skips=tuple(found))
        return frozenset(found)

    def store(self, **changes: Any) -> None:
        standing = self.standing = replace(self.standing, **changes)
        if not self._keeps_files:  # A start rebuilds the state.
            standing = replace(standing, differs_at=0, difference="")
        if standing != self._stored:
            directory, body = self._directory, msgspec.to_builtins(standing)
            directory.reserve.retry_if_full(lambda: write_state(directory.disk, self._path, MACHINE_STANDING, body))
            self._stored = standing


class CopyPause:
    """A node whose program differs gives way again after each copy, and each copy costs the leader time."""

    def __init__(self, loop: RaftLoop, boot_of: Callable[[str], int]) -> None:
        self._loop, self._boot_of = loop, boot_of
        self._boots: list[int] = []
        self._pause_ns = self._ends_at = self._rested_at = 0
        self._idle_at = loop.now()
        """The last time at which no copy was being received or loaded."""

    @property
    def is_over(self) -> bool:
        return self._loop.now() >= max(self._ends_at, self._rested_at)

    def begin(self) -> None:
        """A copy has been installed."""
        now = self._loop.now()
        doubled = 2 * self._pause_ns if now < self._ends_at + SOUND_NS else 0
        self._pause_ns = min(max(doubled, self._loop.raft.options.election_timeout), PAUSE_MAX_NS)
        self._ends_at, self._rested_at = now + self._pause_ns, now + REST_FACTOR * (now - self._idle_at)

    def end(self) -> None:
        self._ends_at = self._rested_at = min(self._ends_at, self._loop.now())

    def look(self) -> None:
        """Call this regularly. A member that is restarted may have another program, so the pause then begins anew."""
        raft = self._loop.raft
        if raft.incoming is None and self._loop.applier.condition.phase is not Phase.LOADING:
            self._idle_at = self._loop.now()
        if (boots := list(map(self._boot_of, raft.peers))) != self._boots:
            self._boots, self._pause_ns, self._ends_at = boots, 0, 0
