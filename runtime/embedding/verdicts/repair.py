"""A node's own record of its state: whether it is known to be wrong, and where its copies came from."""

from __future__ import annotations

import msgspec
from msgspec.structs import replace

from ....base.logs import get_logger
from ....base.units import SECOND
from ....raft.node.loop import RaftLoop
from ....storage.directory.formatting import MACHINE_STANDING
from ....storage.directory.identity import DataDirectory
from ....storage.statefiles import decode_state, read_optional, write_state
from .members import Members

_LOG = get_logger("fencepost.embedding")

COPIES_MAX = 3
"""How many copies a node takes in a row because it has given way."""
SOUND_NS = 3600 * SECOND
"""A state that stays right for this long ends such a row."""


class Standing(msgspec.Struct, frozen=True, omit_defaults=True):
    """The body of the file ``machine``."""

    differs_at: int = 0
    """The index at which the state was found to be wrong; 0 if it is not known to be."""
    difference: str = ""
    disputes: bool = False
    """Whether the cluster's state may be the wrong one, so that this node takes no copy."""
    copies: int = 0
    builds: dict[str, str] = {}
    """The members' builds at the last of those copies."""
    source: str = ""
    copied_at: int = 0
    """With ``source``, the node from which the state was last copied, and the index of that copy."""
    premature_skips: tuple[int, ...] = ()
    """The ``skip_entries`` that were given before this incarnation had such an entry."""
    expected: tuple[str, int] | None = None
    """What ``source`` and ``copied_at`` become once the last received copy is installed, perhaps after a restart."""


class Repair:
    def __init__(self, loop: RaftLoop, directory: DataDirectory, members: Members, *, keeps_files: bool) -> None:
        self._loop, self._directory, self._members, self._keeps_files = loop, directory, members, keeps_files
        self._path = directory.path / MACHINE_STANDING
        data = read_optional(directory.disk, self._path)
        stored = decode_state(self._path, MACHINE_STANDING, data) if data is not None else {}
        self.standing = self._stored = msgspec.convert(stored, Standing)
        self._copied_at = loop.now()

    def premature(self, skip_entries: frozenset[int]) -> frozenset[int]:
        """After a restore, the indexes are used again, and a setting that was left behind would hit other commands."""
        earlier, last_index = self.standing.premature_skips, self._loop.raft.log.last_index
        is_restored = self._directory.incarnation > 1
        found = sorted(each for each in skip_entries if is_restored and (each > last_index or each in earlier))
        if found:
            _LOG.warning("skip_entries_ignored", entries=found, next_step="remove them; they are from before a restore")
        self._store(replace(self.standing, premature_skips=tuple(found)))
        return frozenset(found)

    def differs(self, index: int, difference: str, *, disputes: bool) -> None:
        _LOG.error("state_differs", index=index, reason=difference, next_step="fencepost explain STATE_DIVERGED")
        self._store(replace(self.standing, differs_at=index, difference=difference, disputes=disputes))

    def is_sound_again(self) -> None:
        self._store(replace(self.standing, differs_at=0, difference="", disputes=False))

    def begin_anew(self) -> None:
        self._store(replace(self.standing, copies=0, builds={}))

    def expect(self, index: int, source: str) -> None:
        self._store(replace(self.standing, expected=(source, index)))

    def installed(self, index: int) -> None:
        """The machine goes on from the snapshot at this index."""
        source, copied_at = self.standing.expected or ("", 0)
        if source and copied_at == index:
            self._store(replace(self.standing, source=source, copied_at=index, expected=None))

    def copied(self, *, had_given_way: bool) -> None:
        self._copied_at, standing = self._loop.now(), self.standing
        copies = standing.copies + had_given_way
        builds = standing.builds | self._builds() if had_given_way else standing.builds
        self._store(replace(standing, differs_at=0, difference="", disputes=False, copies=copies, builds=builds))

    @property
    def may_copy(self) -> bool:
        return self.standing.copies < COPIES_MAX and not self.standing.disputes

    def review(self, *, is_sound: bool) -> None:
        """Allow copies again once the last one has lasted, or a member has another program."""
        if not self.standing.copies:
            return
        builds = self.standing.builds
        has_lasted = is_sound and self._loop.now() >= self._copied_at + SOUND_NS
        if has_lasted or any(builds.get(node, build) != build for node, build in self._builds().items()):
            self.begin_anew()

    def _builds(self) -> dict[str, str]:
        return {node: each.build for node, each in self._members.known().items()}

    def _store(self, standing: Standing) -> None:
        self.standing = standing
        if not self._keeps_files:  # A start rebuilds the state.
            standing = Standing(premature_skips=standing.premature_skips)
        if standing != self._stored:
            directory, body = self._directory, msgspec.to_builtins(standing)
            directory.reserve.retry_if_full(lambda: write_state(directory.disk, self._path, MACHINE_STANDING, body))
            self._stored = standing
