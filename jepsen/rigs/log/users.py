"""The users of a log. The same ones run inside the nodes and on clients, and use only public names."""

import asyncio
import traceback
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import aclosing, suppress
from datetime import UTC, datetime, timedelta
from itertools import count
from random import Random
from typing import Any

from fencepost import (
    Busy,
    LeadershipLost,
    LogClient,
    LogRewound,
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
    Confirmed,
    Confirming,
    Event,
    Failed,
    Gone,
    Got,
    Measured,
    ReadAll,
    Reading,
    Restored,
    Rewound,
    Saved,
    Saving,
    Selecting,
    Truncated,
    Truncating,
)

ROAMING = "roaming"
"""The cursor whose consumer moves from place to place."""
_SAVED_IN_BACKGROUND = ("n2", "client")
"""The cursors that ``follow`` saves too. A blocking client's last save would stop the loop that relays the peers."""
TIMEOUTS_S = (0.02, 0.3, 1.0, 1.0, 3.0)
"""Each burst uses two of these timeouts, so that some calls time out together while others still wait."""
STREAMS = tuple(f"s{number}" for number in range(30))
_WEIGHTS = (40, 20, *[1] * 28)
"""Writers compete for the first streams. The others rest for so long that their tips leave the nodes' memory."""
_EPOCH = datetime.fromtimestamp(0, UTC)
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
        self._versions = dict.fromkeys(STREAMS, 0)
        self._times_ns = deque([0], maxlen=200)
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
            group.create_task(self._repeat(self._read_a_part, 3))
            group.create_task(self._repeat(self._follow_a_stream, 5))
            if truncates_for:
                group.create_task(self._repeat(lambda: self._truncate(truncates_for), 5))

    async def end_appends(self) -> None:
        self._ending = True
        await self._appends_ended.wait()

    async def append_again(self, calls: Iterable[Appending]) -> None:
        """Repeat appends of any place and age. Only those that a restore has lost may take effect again."""
        await asyncio.gather(*(self._append(call, 30) for call in calls))

    async def note_restore(self) -> None:
        info = await self._log.info()
        self._note(Restored(self._place, info.first, info.last, info.cursors))
        await self.survey()

    async def survey(self) -> None:
        """Read all that is left of the log and of each stream, and each stream's version."""
        await asyncio.gather(
            *(self._select(Selecting(self._place, next(self._names), stream), 30) for stream in ("", *STREAMS)),
            *(self._measure(stream, 30) for stream in STREAMS),
        )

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
            calls.append(await self._new_call())
        timeouts_s = chance.choices(TIMEOUTS_S, k=2)
        async with asyncio.TaskGroup() as group:
            for call in calls:
                group.create_task(self._append(call, chance.choice(timeouts_s)))
                if chance.random() < 0.3:  # The next call then finds an earlier one under way.
                    await asyncio.sleep(chance.uniform(0, 0.01))

    async def _new_call(self) -> Appending:
        chance, expected, versions = self._chance, None, {}
        records, kind = chance.choice([1, 1, 2, 5]), chance.random()
        streams = self._streams(records) if kind < 0.2 else self._streams(1) * records if kind < 0.55 else []
        if not streams and chance.random() < 0.3:
            self._last = (await self._log.info(timeout_s=1)).last
            expected = self._last + chance.choice([0, 0, 0, 1, 2])
        elif chance.random() < (0.5 if streams else 0.05):
            # An append may also expect the version of a stream to which it does not write.
            for stream in dict.fromkeys(streams[:2] + self._streams(not streams or chance.random() < 0.1)):
                if chance.random() < 0.7:
                    await self._measure(stream, 1)
                versions[stream] = self._versions[stream] + (chance.random() < 0.1)
        has_id = chance.random() < 0.4
        return Appending(self._place, next(self._names), records, has_id, expected, tuple(streams), versions)

    def _streams(self, number: int) -> list[str]:
        return self._chance.choices(STREAMS, _WEIGHTS, k=number)

    async def _measure(self, stream: str, timeout_s: float) -> None:
        self._note(call := Selecting(self._place, next(self._names), stream))
        self._versions[stream] = version = await self._log.version(stream, timeout_s=timeout_s)
        self._note(Measured(self._place, call.reader, version))

    async def _append(self, call: Appending, timeout_s: float) -> None:
        padding = b" " * Random(call.name).choice(_PADDINGS)
        records = [call.data(position).encode() + padding for position in range(call.records)]
        name = call.name if call.has_id else None
        stream: str | Sequence[str] | None = call.streams[0] if len({*call.streams}) == 1 else call.streams or None
        expected = call.versions or call.expected
        if isinstance(stream, str) and [*call.versions] == [stream]:
            expected = call.versions[stream]
        self._note(call)
        try:
            offset = await self._log.append(*records, stream=stream, id=name, expected=expected, timeout_s=timeout_s)
        except OffsetConflict as conflict:
            if conflict.stream:
                self._versions[conflict.stream] = conflict.last
                answer = Answered(self._place, call.name, "conflict", 0, conflict.stream, conflict.last)
            else:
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
        got_any, save = False, cursor in _SAVED_IN_BACKGROUND
        try:
            async with aclosing(self._log.follow(cursor=cursor, save=save, timeout_s=1)) as records:
                async for record in records:
                    got_any = True
                    self._got(reader, record)
                    is_done = until is not None and record.offset >= until
                    if is_done or self._chance.random() < 0.02:
                        await self._save(cursor, record if self._chance.random() < 0.5 else record.offset)
                    if is_done:
                        return
                    if save:
                        self._note(Saving(self._place, cursor, record.offset))
        except RecordsTruncated as error:
            # Another place may have moved the roaming cursor on, and so have allowed a truncation.
            self._note(Gone(self._place, reader, error.first))
        except LogRewound:
            self._note(Rewound(self._place, cursor, "follow", reader))
            await self._confirm(cursor)
        except _PASSING as error:
            if got_any:
                raise AssertionError("a follower has not waited for the end of an outage") from error

    async def _save(self, cursor: str, handled: Record[bytes] | int) -> None:
        offset = handled if isinstance(handled, int) else handled.offset
        self._note(Saving(self._place, cursor, offset))
        try:
            self._note(Saved(self._place, cursor, offset, await self._log.save_cursor(cursor, handled, timeout_s=1)))
        except LogRewound:
            self._note(Rewound(self._place, cursor, "offset" if isinstance(handled, int) else "record"))
        except _PASSING:
            pass

    async def _confirm(self, cursor: str) -> None:
        """First try to get around the confirmation, with saves that would not move the cursor."""
        stands = (await self._log.info(timeout_s=1)).cursors[cursor]
        for record in await self._log.read(end=stands, limit=1, backwards=True, timeout_s=1):
            await self._save(cursor, record)
        await self._save(cursor, stands)
        self._note(Confirming(self._place, cursor))
        self._note(Confirmed(self._place, cursor, await self._log.confirm_cursor(cursor, timeout_s=1)))

    async def _read(self) -> None:
        """Read the newest records, or begin at the edge of the truncated ones."""
        start = self._last - self._chance.randint(0, 10)
        if self._chance.random() < 0.3:
            start = (await self._log.info(consistency="stale", timeout_s=1)).first - self._chance.choice([0, 1, 1])
        self._note(call := Reading(self._place, next(self._names), max(start, 1)))
        await self._note_all(call.reader, self._log.read(call.start, timeout_s=1))

    async def _note_all(self, reader: str, read: Awaitable[list[Record[bytes]]]) -> None:
        try:
            records = await read
        except RecordsTruncated as error:
            self._note(Gone(self._place, reader, error.first))
        else:
            for record in records:
                self._got(reader, record)
            self._note(ReadAll(self._place, reader))

    async def _read_a_part(self) -> None:
        """Read a range of a stream or of the whole log, in either direction, and perhaps from a time on."""
        chance = self._chance
        stream = self._streams(1)[0] if chance.random() < 0.8 else ""
        start = max((self._versions[stream] if stream else self._last) - chance.choice([-2, 0, 3, 10, 40]), 1)
        end, limit = start + chance.randint(0, 40), chance.randint(1, 20)
        since_ns = (chance.choice(self._times_ns) // 1000 + chance.randint(0, 1)) * 1000
        start, end, limit, since_ns = (chance.choice([0, each]) for each in (start, end, limit, since_ns))
        call = Selecting(self._place, next(self._names), stream, start, end, limit, since_ns, chance.random() < 0.4)
        await self._select(call, 1)

    async def _select(self, call: Selecting, timeout_s: float) -> None:
        since = _EPOCH + timedelta(microseconds=call.since_ns // 1000) if call.since_ns else None
        options: dict[str, Any] = {"stream": call.stream or None, "end": call.end or None, "backwards": call.backwards}
        read = self._log.read(call.start or None, call.limit or None, since=since, timeout_s=timeout_s, **options)
        self._note(call)
        await self._note_all(call.reader, read)

    async def _follow_a_stream(self) -> None:
        """Follow a busy stream for a while: from a version, from what is left of it, or from this place's cursor."""
        chance, reader = self._chance, next(self._names)
        stream, left = chance.choice(STREAMS[:2]), chance.randint(1, 60)
        near = max(self._versions[stream] - chance.randint(0, 10), 1)
        start, cursor = chance.choice([(near, ""), (0, ""), (0, self._place)])
        self._note(Selecting(self._place, reader, stream, start, cursor=cursor))
        following = self._log.follow(start or None, stream=stream, cursor=cursor or None, timeout_s=1)
        try:
            async with aclosing(following) as records:
                async for record in records:
                    self._got(reader, record)
                    if not (left := left - 1):
                        return
        except RecordsTruncated as error:
            self._note(Gone(self._place, reader, error.first))
        except LogRewound:
            self._note(Rewound(self._place, cursor, "follow", reader))

    async def _truncate(self, cursors: Sequence[str]) -> None:
        saved = (await self._log.info(timeout_s=1)).cursors
        before = min(saved.get(name, 0) for name in cursors) + 1
        self._note(Truncating(self._place, before))
        self._note(Truncated(self._place, before, await self._log.truncate(before=before, timeout_s=1)))

    def _got(self, reader: str, record: Record[bytes]) -> None:
        data, stream = record.data.decode().rstrip(), record.stream or ""
        self._note(Got(self._place, reader, record.offset, record.time_ns, data, record.key, stream, record.version))
        self._times_ns.append(record.time_ns)
