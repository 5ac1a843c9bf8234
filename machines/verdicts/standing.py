"""What a node stores about its own state, in the file ``machine`` of its data directory."""

from typing import Any

import msgspec
from msgspec.structs import replace

from ...base.errors import ConfigurationError
from ...base.logs import get_logger
from ...outbox.health.node_facts import Drift, Overruled
from ...storage.directory.formatting import MACHINE_STANDING
from ...storage.directory.identity import DataDirectory
from ...storage.statefiles import decode_state, read_optional, write_state

_LOG = get_logger("fencepost.embedding")


class Standing(msgspec.Struct, frozen=True, omit_defaults=True):
    """The fields of the file. Release 0.7.0 has written further ones, which are ignored."""

    differs_at: int = 0
    """The index at which the state was found to be wrong; 0 if it is not known to be."""
    difference: str = ""
    copied_at: int = 0
    """The index of the last copy that this node has taken."""
    overruled: Overruled | None = None
    """The first verdict against this node that may have been wrong, until an operator dismisses it."""
    overruled_at: int = 0
    """How far the log had been read when ``overruled`` was set. Only a dismissal after this index ends it."""
    drift: Drift = Drift()
    led_terms: tuple[int, ...] = ()
    """The last few terms in which this node was the leader."""
    is_edited: bool = False
    """Whether another program may have written to the machine's file, and no scan has compared it since."""
    premature_skips: tuple[int, ...] = ()
    """The ``skip_entries`` that were given before this incarnation had such an entry."""
    stopped_at: int = 0
    """The last entry that has stopped the machine. ``skip_entries`` may discard it even if it was applied before."""
    is_log: bool | None = None
    """Whether the proposals in this directory are those of a ``Log``. None until the node has applied a new one."""


def doubt_of(node: str, difference: str) -> str:
    return f"{node} has given way to a tie, a minority or an unconfirmed copy, and may have been right: {difference}"


class StandingFile:
    def __init__(self, directory: DataDirectory, *, keeps_files: bool) -> None:
        self._directory, self._keeps_files = directory, keeps_files
        self._path = directory.path / MACHINE_STANDING
        data = read_optional(directory.disk, self._path)
        stored = decode_state(self._path, MACHINE_STANDING, data) if data is not None else {}
        self.standing = self._stored = found = msgspec.convert(stored, Standing)
        if stored.get("disputes"):  # Release 0.7.0 has stored this field where we now store ``overruled``.
            self.store(overruled=Overruled(found.differs_at, doubt_of(directory.node_id, found.difference)))

    def require_owner(self, *, is_log: bool) -> None:
        """Raises :class:`ConfigurationError`. Another program would take the proposals for a release gone wrong."""
        if self.standing.is_log not in (None, is_log):
            kinds = "a Log", "a state machine of the application's own"
            raise ConfigurationError(
                f"{self._directory.path} belongs to {kinds[is_log]}, and this node has {kinds[not is_log]}",
                next_step="start that program here, or give this one another data_dir",
            )

    def premature(self, skip_entries: frozenset[int], last_index: int) -> frozenset[int]:
        """The ``skip_entries`` to ignore. A restore reuses indexes, so an old setting would hit other commands."""
        earlier, is_restored = self.standing.premature_skips, self._directory.incarnation > 1
        found = sorted(each for each in skip_entries if is_restored and (each > last_index or each in earlier))
        if found:
            _LOG.warning("skip_entries_ignored", entries=found, next_step="remove them; they are from before a restore")
        self.store(premature_skips=tuple(found))
        return frozenset(found)

    def store(self, **changes: Any) -> None:
        standing = self.standing = replace(self.standing, **changes)
        if not self._keeps_files:  # A start rebuilds a state in memory, so its difference is not stored.
            standing = replace(standing, differs_at=0, difference="")
        if standing != self._stored:
            directory, body = self._directory, msgspec.to_builtins(standing)
            directory.reserve.retry_if_full(lambda: write_state(directory.disk, self._path, MACHINE_STANDING, body))
            self._stored = standing
