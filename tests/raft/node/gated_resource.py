"""A resource whose calls a test can hold, fail and inspect one by one."""

import asyncio
from collections.abc import Callable, Sequence

from fencepost.base.token import FencingToken
from fencepost.jepsen.sim.memory_resource import FakeResource
from fencepost.jepsen.sim.process import Process
from fencepost.outbox.resource import Attempt, AttemptOutcome, Fence, Guarantee, QueryResult


class GatedResource:
    """One process's connection to a fake resource. A test can hold its requests and its responses.

    ``hold_before`` holds a batch just before it is sent. ``hold_after`` holds the response, after the effect has
    happened. ``release`` lets all held calls continue.
    """

    def __init__(self, inner: FakeResource, process: Process, *, delay_s: float = 0.001) -> None:
        self.inner = inner
        self.process = process
        self.delay_s = delay_s
        self.hold_before = False
        self.hold_after = False
        self.held: list[asyncio.Future[None]] = []
        self.claims_fail: BaseException | None = None
        self.executes_fail: BaseException | None = None
        """If set, ``execute`` raises this exception and sends nothing."""
        self.hang_claims = False
        self.watch: Callable[[FencingToken, Sequence[Attempt]], None] = lambda token, attempts: None
        """Called with every batch. An exception from this callback propagates out of ``execute``."""
        self.running = 0
        self.running_max = 0
        self.batches: list[list[str]] = []
        """Operation ids of every batch that was sent."""
        self.sent_at: list[tuple[int, str]] = []
        """(virtual nanoseconds, operation id) of every attempt that was sent."""
        self.asked: list[tuple[str, int]] = []
        """(operation id, last attempt) of every query."""
        self.look: Callable[[Attempt], None] = lambda attempt: None
        """Called with the attempt of every query."""
        self.query_fails: BaseException | None = None
        self.hang_queries = False
        self.dedupes_by_position = False
        self.refusal_is_definite = True
        self.forgets: list[tuple[FencingToken, int]] = []
        """(token, index) of every request to prune the records below that index."""
        self.forget_fails: BaseException | None = None

    name = property(lambda self: self.inner.name)
    guarantee: Guarantee = property(lambda self: self.inner.guarantee)
    effects: frozenset[str] = property(lambda self: self.inner.effects)
    batch_limit: int = property(lambda self: self.inner.batch_limit)
    concurrency: int = property(lambda self: self.inner.concurrency)
    kind = "memory"

    def release(self) -> None:
        held, self.held = self.held, []
        for waiting in held:
            if not waiting.done():
                waiting.set_result(None)

    async def _travel(self, hold: bool) -> None:
        if hold:
            gate: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            self.held.append(gate)
            await gate
        await asyncio.sleep(self.delay_s)

    async def open(self) -> None:
        pass

    async def close(self) -> None:
        pass

    async def claim(self, token: FencingToken, holder: str) -> Fence | None:
        await self._travel(self.hang_claims)
        if self.claims_fail is not None:
            raise self.claims_fail
        result = await self.inner.claim(token, holder)
        await self._travel(False)
        return result

    async def execute(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        self.running += 1
        self.running_max = max(self.running_max, self.running)
        try:
            self.watch(token, attempts)
            await self._travel(self.hold_before)
            if self.executes_fail is not None:
                raise self.executes_fail
            self.batches.append([attempt.operation_id for attempt in attempts])
            self.sent_at.extend((self.process.agenda.now_ns, attempt.operation_id) for attempt in attempts)
            result = await self.inner.execute(token, holder, attempts)
            await self._travel(self.hold_after)
            return result
        finally:
            self.running -= 1

    async def fence(self) -> Fence | None:
        await self._travel(False)
        return await self.inner.fence()


class QueryableResource(GatedResource):
    """A gated resource that can be queried about a command."""

    absence_is_final = True
    """In this simulation, no request of a process arrives after that process has ended."""

    async def query(self, attempt: Attempt) -> QueryResult:
        await self._travel(False)
        self.asked.append((attempt.operation_id, attempt.number))
        if self.hang_queries:
            await asyncio.get_running_loop().create_future()
        self.look(attempt)
        if self.query_fails is not None:
            raise self.query_fails
        return await self.inner.query(attempt)


class PrunableResource(GatedResource):
    """A gated resource that prunes its records of forgotten commands."""

    async def forget(self, token: FencingToken, holder: str, below: int, limit: int) -> bool:
        await self._travel(False)
        self.forgets.append((token, below))
        if self.forget_fails is not None:
            raise self.forget_fails
        return await self.inner.forget(token, holder, below, limit)
