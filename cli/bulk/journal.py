"""The resume file: an append-only list, in JSON lines, of the commands that have finished.

The file only saves time: resubmitting a finished command would just return its original outcome. So lines are not
synced one by one, and a partial last line is dropped.

A line is a fact about the cluster and incarnation that it names, and only there is it believed. A line of another
cluster is ignored. A line of another incarnation, or one that an earlier release wrote without these names, is checked
with the cluster. The latter stands unless the cluster can refute it, because those releases believed every line.
"""

from __future__ import annotations

import errno
import fcntl
import json
import os
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

from ...api.commands import CommandDetail
from ...base.errors import ConfigurationError, NotFound, OutcomeUnknown
from ...base.fsync import fsync
from ...base.principal import PermissionDenied
from ...outbox.state.codec import Command, digest, digest_fields
from ...outbox.state.command_state import CommandState
from ...outbox.state.record import TERMINAL
from ...transport.client.api import Client

_HEAD = {"fencepost": "bulk-journal", "version": 1}


_Key = tuple[str, str]
"""An operation id and the digest of its command."""


class Unconfirmed(OutcomeUnknown):
    """The resume file has an outcome for a command that the cluster does not know."""


class _Owner(NamedTuple):
    """Where commands have finished. Releases before 0.4.0 did not record it."""

    cluster: str = ""
    incarnation: int = 0


class Journal:
    """An open resume file, which stays locked until ``stack`` closes.

    Entries are keyed by operation id and digest. So an input line that has changed is submitted again, and the cluster
    reports the conflict.
    """

    def __init__(self, path: Path, client: Client, warn: Callable[[str], None], stack: ExitStack) -> None:
        self._client = client
        self._warn = warn
        self._writable = True
        self._path = path
        self._fates: dict[_Owner, dict[_Key, str]] = {}
        self._owner = _Owner()
        self._unchecked: dict[_Key, str] = {}
        """The fates that may have been recorded in another history than this cluster's."""
        self._has_forgotten = True
        """Whether the cluster may have forgotten a finished command."""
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

    async def bind(self) -> None:
        """Find out which lines are about the client's cluster. Call it before any other method."""
        self._owner = owner = _Owner(*await self._client.identity())
        if not self._fates:
            return
        with suppress(PermissionDenied):
            self._has_forgotten = (await self._client.status()).outbox.forgotten > 0
        last = next(reversed(self._fates.get(owner, {})), None)
        if last and not self._has_forgotten and await self._look_up(last[0]) is None:
            self._unchecked = self._fates.pop(owner)  # The cluster was founded again under the same id.
        for other in sorted(self._fates.keys() - {owner}):
            if other.cluster in ("", owner.cluster):
                self._unchecked |= self._fates[other]
            else:
                self._warn(f"--resume-file {self._path}: the lines from cluster {other.cluster} do not count here")

    def fate(self, command: Command) -> str | None:
        """How the command ended in an earlier run on this cluster, or None. A failure has to be checked."""
        fate = self._fates.get(self._owner, {}).get(_key(command))
        return None if fate == "failed" else fate

    async def checked_fate(self, line: int, command: Command) -> str | None:
        """A failure, or a fate from elsewhere, if this cluster confirms it. None means: submit the command.

        Raises :class:`Unconfirmed` if the cluster may have executed and then forgotten the command, because
        submitting it could then execute it twice.
        """
        key = _key(command)
        if self._fates.get(self._owner, {}).get(key) == "failed":
            # The command may have been redriven or resolved since. If it cannot be looked up, its failure stands.
            with suppress(PermissionDenied):
                found = await self._look_up(command.operation_id)
                if found and found.state not in TERMINAL - {CommandState.SUCCEEDED}:
                    return None
            return "failed"
        if (fate := self._unchecked.get(key)) is None:
            return None
        found = await self._look_up(command.operation_id)
        if found is None and self._has_forgotten:
            if self._fates.get(_Owner(), {}).get(key) == fate:
                return fate
            raise Unconfirmed(
                f"the resume file says {fate}, but this cluster has never had the command, or has forgotten it; "
                "check the resource, because a run without --resume-file submits it as a new command"
            )
        if found is None or found.state is not CommandState.SUCCEEDED or fate == "failed":
            return None
        if digest_fields(found.resource, found.effect, found.lane or "", found.payload.encode()).hex() != key[1]:
            return None
        self.record(line, command, fate)
        return fate

    async def _look_up(self, operation_id: str) -> CommandDetail | None:
        try:
            return await self._client.get(operation_id)
        except NotFound:
            return None

    def record(self, line: int, command: Command, fate: str) -> None:
        key = _key(command)
        self._fates.setdefault(self._owner, {})[key] = fate
        self._append({"line": line, "id": key[0], "digest": key[1], "fate": fate, **self._owner._asdict()})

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
                    owner = _Owner(entry.get("cluster", ""), entry.get("incarnation", 0))
                    self._fates.setdefault(owner, {})[entry["id"], entry["digest"]] = entry["fate"]
        except (ValueError, KeyError, TypeError, AttributeError) as error:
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


def _key(command: Command) -> _Key:
    return command.operation_id, digest(command).hex()
