"""The users of a log. The same ones run inside the nodes and on clients, and use only public names."""

import asyncio
import traceback
from collections import deque
from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from itertools import count
from random import Random

from fencepost import (
    Busy,
    LeadershipLost,
    LogClient,
    NoEndpoint,
    NoLeader,
    OffsetConflict,
    OutcomeUnknown,
    Record,
    RecordsTruncated,
)

from .events import (
    Answered,
    Appending,
    Event,
    Failed,
    Gone,
    Got,
    ReadAll,
    Reading,
    Saved,
    Saving,
    Truncated,
    Truncating,
)

ROAMING = "roaming"
"""The cursor whose consumer moves from place to place."""
TIMEOUTS_S = (0.02, 0.3, 1.0, 1.0, 3.0)
"""Each burst uses two of these timeouts, so that some calls time out together while others still wait."""
_PADDINGS = (0, 0, 0, 200, 200, 5000)
_REFUSED = (Busy, LeadershipLost, NoEndpoint, NoLeader)
_PASSING = (*_REFUSED, OutcomeUnknown)


class Users:
    """The users in one place. ``place`` also names the cursor of the consumer that follows there throughout.

    ``life`` must differ for each start of the place. ``pause_s`` is the mean pause between two bursts of appends.
    """

    def __init__(
        self, log: LogClient[bytes], place: str, life: str, note: Callable[[Event], None], pause_s: float
    ) -> None:
        self._log, self._place, self._note, self._pause_s = log, place, note, pause_s
        self._chance = Random(f"{place} {life}")
        self._names = (f"{place}.{life}.{number}" for number in count(1))
        self._last = 0
        self._repeatable: deque[Appending] = deque(maxlen=20)
        self._ending, self._appends_ended = False, asyncio.Event()

    async def run(self, *, burst: int = 4, truncates_for: Sequence[str] = ()) -> None:
        """Run until cancelled. A ``burst`` has up to that many concurrent appends.

        With ``truncates_for``, one user truncates what the consumers of all these cursors have handled.
        """
        async with asyncio.TaskGroup() as group:
            group.create_task(self._repeat(lambda: self._append_some(burst), 1))
            group.create_task(self._repeat(self._follow, 1))
            group.create_task(self._repeat(self._roam, 10))
            group.create_task(self._repeat(self._read, 5))
            if truncates_for:
                group.create_task(self._repeat(lambda: self._truncate(truncates_for), 5))

    async def end_appends(self) -> None:
        self._ending = True
        await self._appends_ended.wait()

    async def _repeat(self, step: Callable[[], Awaitable[None]], pauses: int) -> None:
        try:
            while True:
                await asyncio.sleep(self._chance.uniform(0, 2 * pauses * self._pause_s))
                with suppress(*_PASSING):
                    await step()
        except Exception as error:  # The rules report it. A cancellation is not caught here.
            self._note(Failed(self._place, f"{error!r}\n{traceback.format_exc()}"))
            self._appends_ended.set()

    async def _append_some(self, burst: int) -> None:
        if self._ending:
            self._appends_ended.set()
            return
        chance = self._chance
        calls = [self._repeatable.popleft()] if self._repeatable and chance.random() < 0.4 else []
        for _ in range(chance.randint(1, burst) - len(calls)):
            expected = None
            if chance.random() < 0.15:
                self._last = (await self._log.info(timeout_s=1)).last
                expected = self._last + chance.choice([0, 0, 0, 1, 2])
            records = chance.choice([1, 1, 2, 5])
            calls.append(Appending(self._place, next(self._names), records, chance.random() < 0.4, expected))
        timeouts_s = chance.choices(TIMEOUTS_S, k=2)
        async with asyncio.TaskGroup() as group:
            for call in calls:
                group.create_task(self._append(call, chance.choice(timeouts_s)))
                if chance.random() < 0.3:  # The next call then finds an earlier one under way.
                    await asyncio.sleep(chance.uniform(0, 0.01))

    async def _append(self, call: Appending, timeout_s: float) -> None:
        padding = b" " * Random(call.name).choice(_PADDINGS)
        records = [call.data(position).encode() + padding for position in range(call.records)]
        name = call.name if call.has_id else None
        self._note(call)
        try:
            offset = await self._log.append(*records, id=name, expected=call.expected, timeout_s=timeout_s)
        except OffsetConflict as conflict:
            answer = Answered(self._place, call.name, "conflict", conflict.last)
        except _PASSING as error:
            answer = Answered(self._place, call.name, "refused" if isinstance(error, _REFUSED) else "unknown")
        else:
            answer = Answered(self._place, call.name, "appended", offset)
        self._note(answer)
        self._last = max(self._last, answer.offset)
        # Some appends are never repeated, so that a refused or unknown one is judged by its only call.
        if call.has_id and answer.result != "conflict" and self._chance.random() < 0.5:
            self._repeatable.append(call)

    async def _follow(self) -> None:
        await self._consume(self._place, until=None)

    async def _roam(self) -> None:
        await self._consume(ROAMING, until=(await self._log.info(timeout_s=1)).last)

    async def _consume(self, cursor: str, until: int | None) -> None:
        """Follow from the cursor, and save it now and then. The last save is at ``until`` or later."""
        self._note(Reading(self._place, reader := next(self._names), cursor=cursor))
        got_any = False
        try:
            async with aclosing(self._log.follow(cursor=cursor, timeout_s=1)) as records:
                async for record in records:
                    got_any = True
                    self._got(reader, record)
                    is_done = until is not None and record.offset >= until
                    if is_done or self._chance.random() < 0.02:
                        await self._save(cursor, record)
                    if is_done:
                        return
        except RecordsTruncated as error:
            # Another place may have moved the roaming cursor on, and so have allowed a truncation.
            self._note(Gone(self._place, reader, error.first))
        except _PASSING as error:
            if got_any:
                raise AssertionError("a follower has not waited for the end of an outage") from error

    async def _save(self, cursor: str, record: Record[bytes]) -> None:
        self._note(Saving(self._place, cursor, record.offset))
        with suppress(*_PASSING):
            stands = await self._log.save_cursor(cursor, record, timeout_s=1)
            self._note(Saved(self._place, cursor, record.offset, stands))

    async def _read(self) -> None:
        """Read the newest records, or begin at the edge of the truncated ones."""
        start = self._last - self._chance.randint(0, 10)
        if self._chance.random() < 0.3:
            start = (await self._log.info(consistency="stale", timeout_s=1)).first - self._chance.choice([0, 1, 1])
        self._note(call := Reading(self._place, next(self._names), max(start, 1)))
        try:
            records = await self._log.read(call.start, timeout_s=1)
        except RecordsTruncated as error:
            self._note(Gone(self._place, call.reader, error.first))
        else:
            for record in records:
                self._got(call.reader, record)
            self._note(ReadAll(self._place, call.reader))

    async def _truncate(self, cursors: Sequence[str]) -> None:
        saved = (await self._log.info(timeout_s=1)).cursors
        before = min(saved.get(name, 0) for name in cursors) + 1
        self._note(Truncating(self._place, before))
        self._note(Truncated(self._place, before, await self._log.truncate(before=before, timeout_s=1)))

    def _got(self, reader: str, record: Record[bytes]) -> None:
        self._note(Got(self._place, reader, record.offset, record.time_ns, record.data.decode().rstrip()))
