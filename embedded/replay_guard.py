"""Resets a machine "in memory" that has kept its state, for example in a file, before the log is applied to it again.

Until a node has a snapshot, each start relies on the machine being in its initial state. So the node stores that state,
and restores it if the machine starts in another.
"""

from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import replace

from ..base.errors import ConfigurationError, StorageError
from ..base.logs import get_logger
from ..machines.hosts.memory.attributes import sizes
from ..machines.hosts.memory.captures import SMALL_BYTES, Capture, Fingerprint, SavedState
from ..machines.hosts.memory.kept_files import KeptFile
from ..machines.hosts.memory.preparing import connections_in
from ..machines.hosts.memory.restoring import Restorer
from ..machines.hosts.memory.reuse import MachineUse
from ..machines.hosts.memory.state import EmbeddedMachine
from ..raft.core.entry import Entry, EntryKind
from ..raft.node.runner import run_on
from ..server.node import Server
from ..storage.directory.formatting import INITIAL_SNAPSHOT, INITIAL_STATE
from ..storage.statefiles import read_state

_LOG = get_logger("fencepost.embedding")
_EMPTY_IT = "empty its state before each start, because the log rebuilds it; or use a DiskStateMachine"
_IF_KEPT = f"none if the machine keeps nothing between starts; otherwise proposals count twice, so {_EMPTY_IT}"


class Origin(msgspec.Struct, frozen=True):
    """The first part of the file ``initial-snapshot``. The application's chunks are the second."""

    build: str = ""
    keeps_state: bool = False
    """Whether the machine has been seen to keep its state between starts."""
    sizes: dict[str, int] = {}
    """Those of the machine's attributes in that state."""


class ReplayGuard:
    def __init__(self, machine: Any, adapter: EmbeddedMachine[Any, Any], use: MachineUse, server: Server) -> None:
        self._machine, self._adapter, self._use, self._server = machine, adapter, use, server
        self._file = KeptFile(server.directory, INITIAL_SNAPSHOT)
        self._found: list[bytes] | None = None
        """The state in which the machine has started, if it is small and was reset."""

    async def start(self, tool: Restorer, at_stop: Fingerprint | None) -> None:
        """Call this once the node is loaded, and before it runs. ``at_stop`` is the state of the last planned stop."""
        found, log, build = self._use.saved, self._server.raft.log, self._adapter.program.build
        if self._adapter.has_snapshot:
            self._file.remove()
            KeptFile(self._server.directory, INITIAL_STATE).remove()
            return
        if found is None or self._use.initial is None:
            return
        initial = tool.new_state()
        origin = await run_on(tool.runner, lambda: self._read(initial))
        is_same = origin is not None and initial.fingerprint == found.fingerprint
        if is_same and origin is not None and origin.build == build:
            return
        may_replay = log.window_start > 1 or any(e.kind == EntryKind.EMBEDDED for e in log.slice(1, log.last_index))
        if is_same or not may_replay:
            own = Origin(build, sizes=sizes(self._machine))
            await run_on(tool.runner, lambda: self._write(own, found))
        elif origin is None:
            _LOG.warning("state_machine_unverified", machine=self._adapter.name, next_step=_IF_KEPT)
        else:
            await self._reset(tool, origin, initial, found, is_as_left=found.fingerprint == at_stop)

    async def _reset(
        self, tool: Restorer, origin: Origin, initial: SavedState, found: SavedState, *, is_as_left: bool
    ) -> None:
        name, is_same_build = self._adapter.name, origin.build == self._adapter.program.build
        is_kept = is_as_left or origin.keeps_state
        after = await tool.restore_and_save(initial)
        works = after is not None and after.fingerprint != found.fingerprint
        if after and not works and found.differs_in_order(initial):
            return
        # A restore that only adds to the state leaves a collection larger than it was at first.
        has_grown = any(size > origin.sizes.get(each, size) for each, size in sizes(self._machine).items())
        if has_grown and (is_kept or is_same_build) and (after or found).fingerprint.size > initial.fingerprint.size:
            works, is_kept = False, True
        # Another release may have another initial state, and then needs the fields that it has added.
        has_no_new_fields = is_kept or is_same_build or self._has_file()
        if after and works and (has_no_new_fields or not await tool.has_lost_names(found, found, after)):
            _LOG.warning("state_machine_reset", machine=name, reason="it has not started in its first initial state")
            if is_as_left and not origin.keeps_state:
                await run_on(tool.runner, lambda: self._write(replace(origin, keeps_state=True), initial))
            self._found = list(found.chunks()) if found.fingerprint.size <= SMALL_BYTES else None
            self._use.replace_initial(tool.keep(after))
            if self._found is not None and after.fingerprint.size <= SMALL_BYTES:
                self._adapter.intercept = self._watch
        elif not await tool.go_back(found) or (
            not works and (is_kept or (is_same_build and connections_in(self._machine)))
        ):
            raise ConfigurationError(
                f"{name} does not start in its initial state, and restore does not reset it, so proposals would count "
                "twice",
                next_step=f"{_EMPTY_IT}; if you have changed the initial state on purpose, delete {self._file.path}",
            )
        else:
            _LOG.warning("state_machine_not_initial", machine=name, next_step=_IF_KEPT)

    def _has_file(self) -> bool:
        """Whether the machine holds a connection to a database that outlasts the process."""
        with suppress(Exception):  # The connection may be closed, or have any row factory.
            return any(db.execute("PRAGMA database_list").fetchone()[2] for db in connections_in(self._machine))
        return False

    def _watch(self, entry: Entry) -> bytes:
        """Undo the reset if no old proposal changes the machine. It may skip them by an index that no snapshot has."""
        assert self._server.replays is not None
        adapter, last, before = self._adapter, self._server.replays.last_recorded, self._fingerprint()
        result = adapter.apply(entry)
        if before is None or self._fingerprint() != before or entry.index > last:
            adapter.intercept = None
        elif entry.index == last and adapter.applied and self._found is not None:
            adapter.intercept = None
            adapter.restore_application(self._found)
            (saved := SavedState(self._server.directory.path)).read(self._found)
            self._use.replace_initial(saved)
            self._file.remove()
            KeptFile(self._server.directory, INITIAL_STATE).remove()
        return result

    def _fingerprint(self) -> Fingerprint | None:
        with suppress(Exception):  # A snapshot that fails does not stop a node.
            return Capture().read(self._machine.snapshot())
        return None

    def _read(self, into: SavedState) -> Origin | None:
        directory = self._server.directory
        with suppress(StorageError, msgspec.DecodeError):  # Without a record, a replay is logged as unverified.
            if parts := self._file.read(b"".join, into.read):
                return msgspec.msgpack.decode(parts[0], type=Origin)
            older = read_state(directory.disk, directory.path / INITIAL_STATE, INITIAL_STATE)  # This is from 0.8.0.
            if older.get("instance_id") == directory.instance_id and older.get("chunks") is not None:
                into.read(older["chunks"])
                return Origin("", bool(older.get("keeps_state")))
        return None

    def _write(self, origin: Origin, state: SavedState) -> None:
        try:
            self._file.write([msgspec.msgpack.encode(origin)], state.chunks())
        except StorageError as error:  # A node must be able to start on a full disk.
            _LOG.warning("initial_state_not_recorded", error=str(error))
