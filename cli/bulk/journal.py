"""The resume file: an append-only list, in JSON lines, of the commands that have finished.

The file only saves time: resubmitting a finished command would just return its original outcome. So lines are not
synced one by one, and a partial last line is dropped.

A line is a fact about the cluster and incarnation that it names, and only there is it believed. A line of another
cluster is ignored. A line of another incarnation, or one that an earlier release wrote without these names, is checked
with the cluster. The latter stands unless the cluster can refute it, because those releases believed every line.
"""

import errno
import fcntl
import json
import os
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import IO, NamedTuple

from ...api.commands import CommandDetail
from ...base.errors import ConfigurationError, NotFound
from ...base.fsync import fsync
from ...base.principal import PermissionDenied
from ...base.private_files import private
from ...base.values import dumps
from ...client.api import Client
from ...outbox.state.codec import digest, digest_fields
from ...outbox.state.command_state import CommandState
from ...outbox.state.record import TERMINAL
from .rows import Row
from .scratch import scratch_database
from .summary import Fate, Status, Unconfirmed

_HEAD = {"fencepost": "bulk-journal", "version": 1}
_SCHEMA = """CREATE TABLE lines (
    id TEXT, digest TEXT, cluster TEXT, incarnation INTEGER, fate TEXT, ran_as TEXT,
    state TEXT, result TEXT, error TEXT, PRIMARY KEY (id, digest, cluster, incarnation)) WITHOUT ROWID"""
_FORGOTTEN = "the resume file has no more details, and the cluster does not give them"


class _Owner(NamedTuple):
    """Where commands have finished. Releases before 0.4.0 did not record it."""

    cluster: str = ""
    incarnation: int = 0


class Recorded(NamedTuple):
    """What the resume file says of one line of the input."""

    operation_id: str
    """The id under which the command has run."""
    fate: Fate
    status: Status | None
    """The command's state, result and error. Only a run with ``--results`` records these."""
    is_own: bool = True
    """False if the line may have been recorded for another cluster, or for another incarnation of this one."""
    is_unnamed: bool = False
    """Whether the file also has this fate from an older release, which did not record the cluster's id."""
    is_believed: bool = False
    """Whether this record can be trusted without asking the cluster."""


class Journal:
    """An open resume file, which stays locked until ``stack`` closes.

    Entries are keyed by the line's id and digest. So an input line that has changed is submitted again, and the cluster
    reports the conflict. With ``keeps_results``, each line's status is recorded too, or else fetched from the cluster.
    """

    def __init__(
        self, path: Path, client: Client, warn: Callable[[str], None], stack: ExitStack, *, keeps_results: bool
    ) -> None:
        self._client = client
        self._warn = warn
        self._keeps_results = keeps_results
        self._writable = True
        self._path = path
        self._lines = scratch_database(_SCHEMA, stack)
        self._last_ids: dict[_Owner, str] = {}
        """For each cluster and incarnation in the file, the id of the last command that was recorded for it."""
        self._owner = _Owner()
        self._is_founded_again = False
        self._has_forgotten = True
        """Whether the cluster may have forgotten a finished command."""
        try:
            self._fd = private(self._path, os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC)
            stack.callback(os.close, self._fd)
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            with self._path.open("rb") as file:
                self._read(file)
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                self._stop_writing(error)
                return
            locked = isinstance(error, BlockingIOError)
            reason = "another submission uses it" if locked else error.strerror or str(error)
            raise ConfigurationError(f"--resume-file {self._path}: {reason}; nothing was sent") from error
        stack.callback(self._sync)

    def _sync(self) -> None:
        try:
            if self._writable:
                fsync(self._fd)
        except OSError as failure:
            self._stop_writing(failure)

    async def bind(self) -> None:
        """Find out which lines are about the client's cluster. Call it before any other method."""
        self._owner = owner = _Owner(*await self._client.identity())
        if not self._last_ids:
            return
        with suppress(PermissionDenied):
            self._has_forgotten = (await self._client.status()).outbox.forgotten > 0
        if (last := self._last_ids.get(owner)) and not self._has_forgotten:
            self._is_founded_again = await self._look_up(last) is None
        for cluster in sorted({other.cluster for other in self._last_ids} - {"", owner.cluster}):
            self._warn(f"--resume-file {self._path}: the lines from cluster {cluster} do not count here")

    def recall(self, row: Row) -> Recorded | None:
        """How the row ended in an earlier run.

        Unless the result's ``is_believed`` is set, pass it to :meth:`confirm`.
        """
        if not self._last_ids:
            return None
        found = self._lines.execute(
            "SELECT cluster, incarnation, fate, ran_as, state, result, error FROM lines"
            " WHERE id = ? AND digest = ? AND cluster IN ('', ?) ORDER BY cluster, incarnation",
            (*_key(row), self._owner.cluster),
        ).fetchall()
        if not found:
            return None
        own = [] if self._is_founded_again else [each for each in found if each[:2] == self._owner]
        _, _, fate, ran_as, *details = (own or found)[-1]
        forecast = row.forecast
        if fate == Fate.FAILED and forecast and (forecast.replaces or (forecast.state and forecast.id != ran_as)):
            return None  # The command that has failed is being replaced, or has been.
        status = Status(*details) if details[0] else None
        is_believed = bool(own) and fate != Fate.FAILED and (status is not None or not self._keeps_results)
        return Recorded(ran_as, Fate(fate), status, bool(own), found[0][:3] == (*_Owner(), fate), is_believed)

    async def confirm(self, row: Row, recorded: Recorded) -> Recorded | None:
        """Check ``recorded`` with the cluster. Returns it with the current status, or None if the row must be sent.

        Raises :class:`Unconfirmed` if the cluster may have executed and then forgotten the command, because
        submitting it could then execute it twice.
        """
        try:
            found = await self._look_up(recorded.operation_id)
        except PermissionDenied:
            if not recorded.is_own:
                raise
            found = None
        is_failure = recorded.fate is Fate.FAILED
        if found is None:
            if recorded.is_own or (self._has_forgotten and recorded.is_unnamed):
                state = CommandState.FAILED if is_failure else CommandState.SUCCEEDED
                return recorded._replace(status=recorded.status or Status(state, "", _FORGOTTEN))
            # Submitting the row could execute it twice if the cluster has forgotten the command, or if the command
            # succeeded under another id, so that the resource would not recognise the repeat.
            if self._has_forgotten or (recorded.operation_id != row.command.operation_id and not is_failure):
                raise Unconfirmed(
                    f"the resume file says {recorded.fate}, but this cluster has never had the command, or has "
                    "forgotten it; check the resource, because a run without --resume-file submits it as a new command"
                )
            return None
        result = "" if found.result is None else dumps(found.result, separators=(",", ":"))
        status = Status(found.state, result, found.error or "")
        confirmed = recorded._replace(status=status)
        if recorded.is_own:
            # A failed command may have been redriven or resolved since.
            return None if is_failure and found.state not in TERMINAL - {CommandState.SUCCEEDED} else confirmed
        stored = digest_fields(found.resource, found.effect, found.lane or "", found.payload.encode())
        if found.state is not CommandState.SUCCEEDED or is_failure or stored != digest(row.command):
            return None
        self.record(row, confirmed)
        return confirmed

    async def _look_up(self, operation_id: str) -> CommandDetail | None:
        try:
            return await self._client.get(operation_id)
        except NotFound:
            return None

    def record(self, row: Row, recorded: Recorded) -> None:
        own_id, own_digest = _key(row)
        entry = {"line": row.line, "id": own_id, "digest": own_digest, "fate": recorded.fate, **self._owner._asdict()}
        if recorded.operation_id != own_id:
            entry["ran_as"] = recorded.operation_id
        if self._keeps_results:
            entry["status"] = recorded.status
        self._append(entry)

    def _read(self, file: IO[bytes]) -> None:
        head = file.readline(1024)
        if not head.endswith(b"\n"):
            if not json.dumps(_HEAD).encode().startswith(head):
                raise self._not_ours()
            os.ftruncate(self._fd, 0)
            self._append(dict(_HEAD))
            return
        try:
            if json.loads(head) != _HEAD:
                raise self._not_ours()
            self._lines.executemany("REPLACE INTO lines VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)", self._entries(file))
        except sqlite3.OperationalError as error:
            raise ConfigurationError(f"--resume-file {self._path}: its temporary copy failed: {error}") from error
        except (ValueError, KeyError, TypeError, AttributeError, sqlite3.Error) as error:
            raise self._not_ours() from error

    def _entries(self, file: IO[bytes]) -> Iterator[tuple[object, ...]]:
        for line in file:
            if not line.endswith(b"\n"):
                os.ftruncate(self._fd, file.tell() - len(line))
            elif line != b"\n":
                entry = json.loads(line)
                owner = _Owner(entry.get("cluster", ""), entry.get("incarnation", 0))
                self._last_ids[owner] = ran_as = entry.get("ran_as", entry["id"])
                status = Status(*entry.get("status", ("",)))
                yield entry["id"], entry["digest"], *owner, Fate(entry["fate"]).value, ran_as, *status

    def _not_ours(self) -> ConfigurationError:
        return ConfigurationError(
            f"--resume-file {self._path} is not a resume file of this version; nothing was sent",
            next_step="give another file, or remove it: submitting everything again is safe, ids are remembered",
        )

    def _append(self, entry: dict[str, object]) -> None:
        data = json.dumps(entry).encode() + b"\n"
        try:
            while data and self._writable:
                data = data[os.write(self._fd, data) :]
        except OSError as error:
            self._stop_writing(error)

    def _stop_writing(self, error: OSError) -> None:
        """Stop writing for good, because a line appended after a partial one would corrupt the file."""
        self._writable = False
        self._warn(f"--resume-file {self._path}: {error.strerror}; continuing without it, and a rerun is still safe")


def _key(row: Row) -> tuple[str, str]:
    return row.own_id or row.command.operation_id, digest(row.command).hex()
