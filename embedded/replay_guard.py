"""Notices a machine "in memory" that has kept its state, for example in a file, before the log is applied to it again.

Until a node has a snapshot, each start relies on the machine being in its initial state. So the node records that
state, and the one that it leaves at its close. A start in any other than the initial state is logged.

Such a start is not refused, because it can be right: a new release may have another initial state, the bytes of a
snapshot may vary, and a machine may skip the commands that it has. For the same reasons, the initial state is restored
only on two proofs: the machine has once started exactly as a node left it, and an old command changes it again.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import replace

from ..base.errors import StorageError
from ..base.logs import get_logger
from ..machines.hosts.memory.captures import SMALL_BYTES, Capture, Fingerprint
from ..machines.hosts.memory.reuse import MachineUse
from ..machines.hosts.memory.state import EmbeddedMachine
from ..raft.core.entry import Entry
from ..raft.node.runner import BlockingRunner, run_on
from ..server.node import Server
from ..storage.directory.formatting import INITIAL_STATE
from ..storage.statefiles import read_state, write_state

WATCHED_ENTRIES_MAX = 100
WATCHED_BYTES_MAX = 64 << 20
"""The state is read after each replayed entry, on the node's loop, until it changes or one of these limits is met."""

_LOG = get_logger("fencepost.embedding")
_IF_KEPT = (
    "none if the machine keeps nothing between starts, or skips the proposals that it has; otherwise proposals count "
    "twice, so empty its state before each start, or use a DiskStateMachine"
)


class Record(msgspec.Struct, frozen=True):
    """The body of the file ``initial-state``."""

    instance_id: str
    initial: Fingerprint | None = None
    chunks: list[bytes] | None = None
    """The initial state, if it is small."""
    started: Fingerprint | None = None
    left: Fingerprint | None = None
    """``started`` and ``left`` are the states at both ends of the last run with commands; None after a crash."""
    index: int = 0
    """The applied index at the last close."""
    keeps_state: bool = False
    """Whether the machine has been seen to keep its state between starts."""
    shows_changes: bool = False
    """Whether commands have been seen to change its snapshot, which is therefore not a stub."""


class ReplayGuard:
    def __init__(
        self,
        machine: Any,
        adapter: EmbeddedMachine[Any, Any],
        use: MachineUse,
        server: Server,
        make_runner: Callable[[], BlockingRunner],
    ) -> None:
        self._machine, self._adapter, self._use = machine, adapter, use
        self._server, self._make_runner = server, make_runner
        self._disk, self._path = server.directory.disk, server.directory.path / INITIAL_STATE
        self._name = type(machine).__name__
        self._started = use.initial
        self._last_index = server.raft.log.last_index
        self._record = Record(server.directory.instance_id)
        self._replays = False
        self._watched: list[Entry] = []

    # -- the record ---------------------------------------------------------------------------------

    def start(self) -> None:
        """Call this once the node is loaded, and before it runs. Like opening the directory, it writes a small file."""
        if self._adapter.has_snapshot:
            with suppress(OSError):
                self._disk.unlink(self._path)
            return
        with suppress(StorageError, msgspec.ValidationError):  # Without a record, a replay is logged as unverified.
            found = msgspec.convert(read_state(self._disk, self._path, INITIAL_STATE), Record)
            if found.instance_id == self._record.instance_id:
                self._record = found
        self._learn()
        self._write(replace(self._record, started=None, left=None))
        self._adapter.intercept = self._first_entry
        self._server.closers.append(self._close)

    def _learn(self) -> None:
        record, now = self._record, self._started
        if not self._last_index:
            self._take_as_initial()
        elif record.left is not None and now != record.left:
            self._record = replace(record, keeps_state=False)
            if now == record.started:  # The last run left no trace, so this is the initial state.
                self._take_as_initial()
        elif record.left is not None and now != record.started:
            self._record = replace(record, keeps_state=True)

    def _take_as_initial(self) -> None:
        is_small = self._started is not None and self._started.size <= SMALL_BYTES
        chunks = list(self._use.saved.chunks()) if is_small and self._use.saved else None
        self._record = replace(self._record, initial=self._started, chunks=chunks)

    async def _close(self) -> None:
        if self._adapter.has_snapshot or self._started is None:
            return
        runner = self._make_runner()
        try:
            if self._adapter.applied or self._adapter.version > 1:
                if not self._replays:
                    self._take_as_initial()
                left = await Capture().take(self._machine, runner)
                self._record = replace(
                    self._record,
                    started=self._started,
                    left=left,
                    index=self._server.applier.last_applied,
                    shows_changes=self._record.shows_changes or left not in (None, self._started),
                )
            await run_on(runner, lambda: self._write(self._record))
        finally:
            runner.stop()

    def _write(self, record: Record) -> None:
        try:
            write_state(self._disk, self._path, INITIAL_STATE, msgspec.to_builtins(record, builtin_types=[bytes]))
        except StorageError as error:  # A node must be able to start on a full disk.
            _LOG.warning("initial_state_not_recorded", error=str(error))

    # -- the replay ---------------------------------------------------------------------------------

    def _first_entry(self, entry: Entry) -> bytes:
        self._adapter.intercept = None
        self._replays = entry.index <= self._last_index
        record, now = self._record, self._started
        if not self._replays:
            return self._adapter.apply(entry)
        if now is None or (not record.shows_changes and now == record.initial and (record.index or not now.size)):
            self._unverified("its snapshot has not been seen to show its state")
        elif record.initial is None and not record.keeps_state:
            self._unverified("the data directory has no record of its initial state")
        elif now != record.initial:
            _LOG.warning("state_machine_not_initial", machine=self._name, next_step=_IF_KEPT)
            if record.keeps_state:
                return self._watch(entry)
        return self._adapter.apply(entry)

    def _unverified(self, reason: str) -> None:
        _LOG.warning("state_machine_unverified", machine=self._name, reason=reason, next_step=_IF_KEPT)

    def _watch(self, entry: Entry) -> bytes:
        """Apply an entry that the machine has had before. If that changes it, begin again from the initial state."""
        adapter = self._adapter
        adapter.intercept = None
        if entry.index > self._record.index:
            return adapter.apply(entry)
        try:
            result = adapter.apply(entry)
        except Exception:  # The kept state may be the cause, for example if a row exists already.
            if not self._begin_again(self._fingerprint()):
                raise
            return self._retry(entry)
        if (now := self._fingerprint()) is None:
            return result
        if now != self._started:
            return adapter.apply(entry) if self._begin_again(now) else result
        self._watched.append(entry)
        if len(self._watched) < WATCHED_ENTRIES_MAX and len(self._watched) * now.size < WATCHED_BYTES_MAX:
            adapter.intercept = self._watch
        return result

    def _retry(self, entry: Entry) -> bytes:
        try:
            return self._adapter.apply(entry)
        except Exception:  # The kept state was not the cause, so the machine gets it back.
            if self._use.saved is not None:
                self._adapter.restore_application(list(self._use.saved.chunks()))
            raise

    def _begin_again(self, before: Fingerprint | None) -> bool:
        """Restore the initial state, and apply the watched entries to it. False if the state has stayed as it was."""
        if self._record.chunks is not None:
            try:
                self._adapter.restore_application(self._record.chunks)
            except Exception as error:
                _LOG.warning("state_machine_reset_failed", exc_info=error)
        now = self._fingerprint()
        if now is not None and now == self._record.initial:
            _LOG.warning("state_machine_reset", machine=self._name, reason="it kept its state, and the log is replayed")
        else:
            _LOG.error("state_machine_applies_twice", machine=self._name, next_step=_IF_KEPT)
            if now == before:
                return False
        self._adapter.forget_entries()
        for entry in self._watched:
            self._adapter.apply(entry)
        return True

    def _fingerprint(self) -> Fingerprint | None:
        try:
            return Capture().read(self._machine.snapshot())
        except Exception:  # A snapshot that fails does not stop a node.
            return None
