"""The resume file: an append-only list, in JSON lines, of the commands that have finished.

The file only saves time: resubmitting a finished command would just return its original outcome. So lines are not
synced one by one, and a partial last line is dropped.
"""

from __future__ import annotations

import errno
import fcntl
import json
import os
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from ...raft.core.errors import ConfigurationError
from ...raft.fsync import fsync
from ...raft.outbox.codec import Command, digest

_HEAD = {"fencepost": "bulk-journal", "version": 1}


class Journal:
    """An open resume file, which stays locked until ``stack`` closes.

    Entries are keyed by operation id and digest. So an input line that has changed is submitted again, and the cluster
    reports the conflict.
    """

    def __init__(self, path: Path, warn: Callable[[str], None], stack: ExitStack) -> None:
        self._warn = warn
        self._writable = True
        self._path = path
        self._known: dict[tuple[str, str], str] = {}
        try:
            self._fd = os.open(self._path, os.O_RDWR | os.O_CREAT | os.O_APPEND | os.O_CLOEXEC, 0o644)
            stack.callback(os.close, self._fd)
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
            data = self._path.read_bytes()
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                self._stop_writing(error)
                return
            locked = isinstance(error, BlockingIOError)
            reason = "another submission uses it" if locked else error.strerror or str(error)
            raise ConfigurationError(f"--resume-file {self._path}: {reason}; nothing was sent") from error
        self._read(data)
        stack.callback(self._sync)

    def _sync(self) -> None:
        try:
            if self._writable:
                fsync(self._fd)
        except OSError as failure:
            self._stop_writing(failure)

    def fate(self, command: Command) -> str | None:
        """How the command ended in an earlier run, or None."""
        return self._known.get((command.operation_id, digest(command).hex()))

    def record(self, line: int, command: Command, fate: str) -> None:
        key = (command.operation_id, digest(command).hex())
        self._known[key] = fate
        self._append({"line": line, "id": key[0], "digest": key[1], "fate": fate})

    def _read(self, data: bytes) -> None:
        whole, newline, rest = data.rpartition(b"\n")
        lines = whole.split(b"\n") if newline else []
        if not lines:
            if rest and not json.dumps(_HEAD).encode().startswith(rest):
                raise self._not_ours()
            os.ftruncate(self._fd, 0)
            self._append(dict(_HEAD))
            return
        try:
            if json.loads(lines[0]) != _HEAD:
                raise self._not_ours()
            for line in lines[1:]:
                if line:
                    entry = json.loads(line)
                    self._known[(entry["id"], entry["digest"])] = entry["fate"]
        except (ValueError, KeyError, TypeError) as error:
            raise self._not_ours() from error
        if rest:
            os.ftruncate(self._fd, len(whole) + 1)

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
