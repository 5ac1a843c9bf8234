"""``log.entries``: pages of committed entries from this node's log."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec import structs

from ...core.entry import Entry, EntryKind
from ...core.errors import CommandInvalid, NotFound
from ..apply.cluster import CreateToken, decode_change, encode_change
from ..loop import RaftLoop
from ..runner import BlockingRunner
from .calls import AdminCall, Reply, contained, request_failure

PAGE_ENTRIES = 1000
PAGE_BYTES = 4 << 20

ReadEntries = Callable[[int, int, int], list[Entry]]
"""``read(start, end, bytes_max)`` of the log's files (``ports.LogStore``)."""


class LogCalls:
    """Serves ``fencepost log tail`` and ``log get`` from the local log, on any node."""

    def __init__(self, loop: RaftLoop, runner: BlockingRunner, read: ReadEntries) -> None:
        self._loop = loop
        self._runner = runner
        self._read = read

    def methods(self) -> dict[str, AdminCall]:
        return {"log.entries": self.entries}

    def entries(self, parameters: dict[str, Any], reply: Reply) -> None:
        """``after_index`` or ``last`` (a count from the end), and ``limit``. Compacted entries are skipped."""
        raft = self._loop.raft
        log, committed = raft.log, raft.commit_index
        limit = _count(parameters, "limit", PAGE_ENTRIES)
        if parameters.get("last") is not None:
            after = committed - _count(parameters, "last", 0)
        else:
            after = _count(parameters, "after_index", 0)
        start = max(after + 1, log.first_index)
        end = min(committed, start + min(limit, PAGE_ENTRIES) - 1)
        answer = partial(self._answer, reply, log.first_index, committed)
        if start > end:
            answer([], None)
        elif start >= log.window_start:
            answer(_fitting(log.slice(start, end)), None)
        else:
            # Beyond the durable index, the disk may still hold entries that are about to be overwritten.
            work = partial(self._read, start, min(end, raft.durable_index), PAGE_BYTES)
            self._runner.run(work, contained(reply, answer))

    def _answer(
        self, reply: Reply, first: int, committed: int, entries: list[Entry] | None, error: BaseException | None
    ) -> None:
        if error is None:
            rows = [list(_redacted(entry)) for entry in entries or ()]
            reply({"entries": rows, "first_index": first, "commit_index": committed}, None)
        elif isinstance(error, NotFound):
            reply(None, NotFound(error.message, next_step="the entries have just been compacted; try again"))
        else:
            reply(None, request_failure("reading the log", error, "log could not be read"))


def _redacted(entry: Entry) -> Entry:
    if entry.kind == EntryKind.CLUSTER and isinstance(change := decode_change(entry), CreateToken):
        return entry._replace(data=encode_change(structs.replace(change, sha256="")))
    return entry


def _fitting(entries: list[Entry]) -> list[Entry]:
    size = 0
    for place, entry in enumerate(entries):
        size += len(entry.data)
        if size > PAGE_BYTES and place:
            return entries[:place]
    return entries


def _count(parameters: dict[str, Any], name: str, default: int) -> int:
    value = parameters.get(name)
    if value is None:
        return default
    if type(value) is not int or value < 0:
        raise CommandInvalid(f"{name} of {value!r} is not a non-negative integer")
    return value
