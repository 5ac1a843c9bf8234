"""``log.entries``: pages of committed entries from this node's log."""

from collections.abc import Callable
from functools import partial

from msgspec import structs

from ...base.errors import NotFound
from ...base.replies import Reply
from ...raft.core.entry import Entry, EntryKind
from ...raft.node.apply.cluster import CreateToken, RevokeCertificate, RevokeToken, decode_change, encode_change
from ...raft.node.calls import contained, request_failure
from ...raft.node.loop import RaftLoop
from ...raft.node.runner import BlockingRunner
from ..log import PAGE_ENTRIES, GetEntries, LogPage
from ..method import serves

PAGE_BYTES = 4 << 20

ReadEntries = Callable[[int, int, int], list[Entry]]
"""``read(start, end, bytes_max)`` of the log's files (``ports.LogStore``)."""


class LogCalls:
    """Serves ``fencepost log tail`` and ``log get`` from the local log, on any node."""

    def __init__(self, loop: RaftLoop, runner: BlockingRunner, read: ReadEntries) -> None:
        self._loop = loop
        self._runner = runner
        self._read = read

    @serves(GetEntries)
    def entries(self, request: GetEntries, reply: Reply[LogPage]) -> None:
        raft = self._loop.raft
        log, committed = raft.log, raft.commit_index
        after = request.after_index if request.last is None else committed - request.last
        start = max(after + 1, log.first_index)
        end = min(committed, start + min(request.limit, PAGE_ENTRIES) - 1)
        answer = partial(_answer, request, reply, LogPage([], log.first_index, committed))
        if start > end:
            answer([], None)
        elif start >= log.window_start:
            answer(_fitting(log.slice(start, end)), None)
        else:
            # Beyond the durable index, the disk may still hold entries that are about to be overwritten.
            work = partial(self._read, start, min(end, raft.durable_index), PAGE_BYTES)
            self._runner.run(work, contained(reply, answer))


def _answer(
    request: GetEntries, reply: Reply[LogPage], page: LogPage, entries: list[Entry] | None, error: BaseException | None
) -> None:
    if error is None:
        page.entries = [_redacted(entry, request.hide_credentials) for entry in entries or ()]
        reply(page, None)
    elif isinstance(error, NotFound):
        reply(None, NotFound(error.message, next_step="the entries have just been compacted; try again"))
    else:
        reply(None, request_failure("reading the log", error, "log_read_failed"))


def _redacted(entry: Entry, hide_credentials: bool) -> Entry:
    """Remove token hashes from an entry. With ``hide_credentials``, only the kind of change is left."""
    if entry.kind != EntryKind.CLUSTER:
        return entry
    match change := decode_change(entry):
        case CreateToken():
            change = CreateToken("", "", (), "") if hide_credentials else structs.replace(change, sha256="")
        case RevokeToken() | RevokeCertificate() if hide_credentials:
            change = type(change)("")
        case _:
            return entry
    return structs.replace(entry, data=encode_change(change))


def _fitting(entries: list[Entry]) -> list[Entry]:
    size = 0
    for place, entry in enumerate(entries):
        size += len(entry.data)
        if size > PAGE_BYTES and place:
            return entries[:place]
    return entries
