"""The writers and the operator of a log with deliveries. They use a client, so that they learn every outcome."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count
from random import Random

from .....base.errors import ProposalRejected, RecordsTruncated, WrongState
from .....client.api import Client
from .....client.log.sending import PASSING
from .events import HOOK, PART, PREFIXES, PROJECTION, Confirming, Looked, Projected, Rebuilt, Restored, Settled, Stored
from .program import Named
from .rules import History
from .targets import Projection, Stub

STUB = "stub"
STREAMS = ("", "a1", "a1", "a2", "a3", "b1", "b1", "b2")
WRITERS = 3
_POLL_S = 0.1


class Users:
    """``pause_s`` is a writer's mean pause, and ``rebuild_s`` the operator's. The deliveries must catch up
    ``within_s``.
    """

    def __init__(
        self,
        client: Client,
        history: History,
        projection: Projection,
        stub: Stub,
        chance: Random,
        *,
        pause_s: float,
        rebuild_s: float,
        within_s: float,
    ) -> None:
        self._client, self._log, self._history = client, client.log(Named), history
        self._projection, self._stub, self._chance = projection, stub, chance
        self._pause_s, self._rebuild_s, self._within_s = pause_s, rebuild_s, within_s
        self._names = (f"r{number}" for number in count(1))
        self.appends = self.last = 0
        self._is_ending = self._is_backed_up = False
        self._operating = asyncio.Lock()

    @asynccontextmanager
    async def working(self) -> AsyncIterator[None]:
        """The users work during the block. Then they end, the deliveries catch up, and the history is judged."""
        self._is_ending = False
        steps = [(step, self._pause_s) for step in (self._look, *[self._append] * WRITERS)]
        steps.append((self._rebuild_any, self._rebuild_s))
        tasks = [asyncio.create_task(self._repeat(*each)) for each in steps]
        try:
            yield
            self._is_ending = True
            async with asyncio.timeout(self._within_s):
                await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()
            for ended in await asyncio.gather(*tasks, return_exceptions=True):
                if isinstance(ended, Exception):
                    self._history.violations.append(f"a user failed: {ended!r}")
        if not self._history.violations:
            await self._settle()

    async def back_up(self, save: Callable[[], Awaitable[object]]) -> None:
        """Take a backup in which the deliveries lag, and have unfinished commands. They deliver all that afterwards."""
        await _until(lambda: self._history.counts["rebuilds of the projection"] > 0)
        async with self._operating:
            self._is_backed_up = self._stub.is_down = True
            await _insist(partial(self._client.pause, PROJECTION))
            await self.append_more(10)
            await self._truncate_all()
            await save()
            self._stub.is_down = False
            await _insist(partial(self._client.resume, PROJECTION))

    async def append_more(self, appends: int) -> None:
        wanted = self.appends + appends
        await _until(lambda: self.appends >= wanted)

    async def note_restore(self) -> None:
        info = await _insist(self._log.info)
        self.last = info.last
        self._history.add(Restored(info.last))
        self._history.counts["records to deliver again after the restore"] += info.last - info.deliveries[PROJECTION]

    async def repair(self, *, rebuilds: bool) -> None:
        """Let the deliveries go on after the restore, when new records have the offsets of lost ones.

        The projection holds lost records. It is either rebuilt, or loses only those and must recognise the others.
        """
        restored_last = self.last
        await self.append_more(10)
        for name in (HOOK, PART):
            self._history.add(Confirming(name))
            await _insist(partial(self._log.confirm_delivery, name))
        if rebuilds:
            async with asyncio.timeout(self._within_s):
                await self._rebuild(PROJECTION)
        else:
            await self._projection.empty(restored_last + 1)
            await _insist(partial(self._log.confirm_delivery, PROJECTION))
            await _insist(partial(self._client.resume, PROJECTION))
        self._is_backed_up = False

    async def _repeat(self, step: Callable[[], Awaitable[None]], pause_s: float) -> None:
        while not self._is_ending:
            await asyncio.sleep(self._chance.uniform(0, 2 * pause_s))
            await step()

    async def _append(self) -> None:
        streams = self._chance.choices(STREAMS, k=self._chance.choice([1, 1, 2, 5]))
        streams = streams if all(streams) else [""] * len(streams)
        records = [Named(next(self._names)) for _ in streams]
        named = streams if all(streams) else None
        last = await _insist(partial(self._log.append, *records, id=records[0].name, stream=named))
        start, keys = last + 1 - len(records), [""] * len(records)
        with suppress(RecordsTruncated):
            keys = [each.key for each in await _insist(partial(self._log.read, start, end=last))]
        for offset, (record, stream, key) in enumerate(zip(records, streams, keys, strict=True), start):
            self._history.add(Stored(offset, record.name, stream, key))
        self.appends += 1

    async def _look(self) -> None:
        info, counts = await _insist(self._log.info), self._history.counts
        self._history.add(Looked(info.first, info.deliveries))
        counts["records that retention has taken"] = max(counts["records that retention has taken"], info.first - 1)

    async def _truncate_all(self) -> None:
        try:
            await _insist(partial(self._log.truncate, before=(await _insist(self._log.info)).last + 1))
        except ProposalRejected:
            self._history.counts["truncations that a delivery has refused"] += 1

    async def _rebuild_any(self) -> None:
        """Nothing is rebuilt between the backup and its restore, which would bring the earlier ids back."""
        async with self._operating:
            if not self._is_backed_up and PREFIXES.keys() <= (await _insist(self._log.info)).deliveries.keys():
                counts = self._history.counts
                is_projection = counts["rebuilds of the projection"] <= counts["rebuilds for the stub"]
                await self._rebuild(PROJECTION if is_projection else self._chance.choice([HOOK, PART]))

    async def _rebuild(self, delivery: str) -> None:
        resource = PROJECTION if delivery == PROJECTION else STUB
        await _insist(partial(self._client.pause, resource))
        while True:
            if self._history.violations:  # The rebuild may have become impossible.
                return
            info = await _insist(self._log.info)
            latest = max(info.first, info.deliveries[delivery] + 1)
            start = self._chance.choice([info.first, self._chance.randint(info.first, latest)])
            # Retention may take the start meanwhile. The rebuild is refused while a call is running.
            with suppress(ProposalRejected):
                await _insist(partial(self._log.rebuild_delivery, delivery, start), WrongState)
                break
        self._history.add(Rebuilt(delivery, start, (await _insist(self._log.info)).last))
        if delivery == PROJECTION:
            if not self._is_backed_up:
                self._history.add(Projected(await self._projection.rows()))
            await self._projection.empty(start)
        await _insist(partial(self._client.resume, resource))

    async def _settle(self) -> None:
        self.last, left = (await _insist(self._log.info)).last, ["nothing"]
        with suppress(TimeoutError):  # After a timeout, the rules report what is missing.
            async with asyncio.timeout(self._within_s):
                while left := await self._left_to_do():  # noqa: ASYNC110 - it polls the cluster
                    await asyncio.sleep(_POLL_S)
        self._history.add(Settled(self.last, await self._projection.rows(), left))

    async def _left_to_do(self) -> list[str]:
        status = await _insist(self._client.status)
        if status.log is None or status.log.last < self.last:
            return ["the leader lacks records"]
        lagging = [f"{name} lags: {each}" for name, each in status.log.deliveries.items() if each.lag]
        return lagging + [each.message for each in status.findings or () if each.subject == "delivery"]


async def _insist[R](call: Callable[[], Awaitable[R]], *also: type[Exception]) -> R:
    while True:
        with suppress(*PASSING, *also):
            return await call()
        await asyncio.sleep(_POLL_S)


async def _until(condition: Callable[[], bool]) -> None:
    async with asyncio.timeout(60):
        while not condition():  # noqa: ASYNC110 - the condition is a count of several tasks
            await asyncio.sleep(_POLL_S)
