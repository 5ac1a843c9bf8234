"""Lets an operator cancel a command that is still a row of a source, although a held cluster cannot write there.

The command is entered in the log and cancelled. After the release, the relay takes the row for a repeat.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

from ...api.commands import CancelCommand
from ...api.sources import FindRows, WaitingRow, WaitingRows
from ...base.errors import Busy, NotLeader
from ...base.holds import HELD, RELEASE
from ...base.replies import Reply
from ...outbox.dispatch.calls.batch import text_of
from ...outbox.dispatch.proposing import propose
from ...outbox.state.codec import ONLY_TO_CANCEL_NS, Command, encode, with_metadata, with_receipt
from ...outbox.state.receipt import receipt_encoder
from ...raft.node.calls import contained
from ...sources.agreement.events import source_key
from ...sources.coordinator import SourceCoordinator
from ...sources.lookup import TIMEOUT_S, RowCalls
from .reading import Coming, SourceReader

_Found = tuple[dict[str, Coming], dict[str, str]]
"""Two mappings by source: the first row with the operation id, and the error if the search has failed."""


@dataclass
class HeldRows:
    """Finds and cancels rows while the cluster is held. At other times, it passes both calls to ``ordinary``."""

    sources: Callable[[], SourceCoordinator]
    ordinary: RowCalls

    def find(self, request: FindRows, reply: Reply[WaitingRows]) -> None:
        def searched(found: _Found) -> None:
            rows = [
                WaitingRow(name, row.id, row.resource, row.lane, HELD, RELEASE) for name, (row, *_) in found[0].items()
            ]
            reply(WaitingRows(rows, found[1]), None)

        if self._is_held():
            self._search(request.id, reply, searched)
        else:
            self.ordinary.find(request, reply)

    def cancel(self, request: CancelCommand, found: WaitingRows, reply: Reply[None]) -> None:
        if self._is_held():
            self._search(request.id, reply, partial(self._enter, reply))
        else:
            self.ordinary.cancel(request, found, reply)

    def _is_held(self) -> bool:
        return self.sources().records.directory.identity.is_held

    def _search(self, operation_id: str, reply: Reply[Any], then: Callable[[_Found], None]) -> None:
        sources, rows, errors = self.sources(), dict[str, Coming](), dict[str, str]()
        defined = [(name, each, sources.records.latest(source_key(name))) for name, each in sources.sources.items()]

        async def search() -> None:
            for name, source, record in defined:
                reader = SourceReader(table := source.connect(), record.issued, keeps=bool(source.keep_ns))
                try:
                    async with asyncio.timeout(TIMEOUT_S):
                        await reader.begin()
                        if coming := await reader.find(operation_id):
                            rows[name] = coming
                except Exception as error:  # Continue, because another source may have the row.
                    errors[name] = text_of(error)
                finally:
                    await table.close()

        sources.runtime.run(search, contained(reply, lambda *_: then((rows, errors))))

    def _enter(self, reply: Reply[None], found: _Found) -> None:
        records, coming = self.sources().records, next(iter(found[0].values()), None)
        if not (tenure := records.effects.acting) or not tenure.hold:
            raise NotLeader("the leader has changed or the cluster was released: nothing was done", next_step="retry")
        if coming is None:
            raise Busy("the row has just changed, or its source has failed", next_step="retry")
        command = Command(*coming.command[:5], _not_before_ns(coming, records.effects.now_ns()))
        # The receipt tells the relay that the command came from this row, so the row is not refused as written after
        # the cancellation. The receipt names no table or stamp, because a row that was never taken cannot be lost.
        receipt = receipt_encoder(0, 0)(coming.row.id, coming.row.created_s)
        bytes_max = records.loop.raft.options.entry_bytes_max
        entry = with_receipt(encode(with_metadata(command, coming.command.metadata or None)), receipt, bytes_max)
        if len(entry) > bytes_max:
            reply(None, None)  # The relay will refuse this row, and the caller learns that it is not in the log.
            return
        lost = NotLeader("leadership was lost meanwhile", next_step="retry")
        propose(records.loop, entry, applied=partial(reply, None, None), failed=partial(reply, None, lost))


def _not_before_ns(coming: Coming, now_ns: int) -> int:
    """The ``not_before_ns`` with which the row's command is entered in the log before it is cancelled.

    A new row gets a time that never comes, so that it cannot run out of lane order if the cancellation is interrupted.
    A row that the earlier incarnation has taken gets the same time as a kept row would. If that time has passed, the
    cancellation treats the command as possibly executed.
    """
    if not coming.was_taken:
        return ONLY_TO_CANCEL_NS
    return max(coming.command.not_before_ns, min(int(coming.row.created_s * 1e9), now_ns), 1)
