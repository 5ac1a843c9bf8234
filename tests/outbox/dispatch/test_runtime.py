"""The runtimes that run effects, and how they report completions to the node's loop."""

import asyncio
import contextvars
import threading
from collections.abc import Callable
from typing import Any

import pytest
import uvloop

from fencepost import Outbox
from fencepost.base.errors import ResourceUnavailable
from fencepost.outbox.dispatch.calls.runtime import EffectsRuntime, GuardedRuntime, LoopRuntime
from fencepost.resources.sqlite.adapter import SqliteResource
from fencepost.testing import Cluster


class Endings:
    def __init__(self) -> None:
        self.heard: list[tuple[Any, BaseException | None]] = []
        self.threads: set[int] = set()
        self._event = asyncio.Event()

    def done(self, result: Any, error: BaseException | None) -> None:
        self.heard.append((result, error))
        self.threads.add(threading.get_ident())
        self._event.set()

    async def wait(self, count: int) -> None:
        async with asyncio.timeout(20):
            while len(self.heard) < count:
                self._event.clear()
                await self._event.wait()


MADE: dict[str, Callable[[asyncio.AbstractEventLoop], EffectsRuntime]] = {
    "thread": LoopRuntime,
    "thread-uvloop": lambda loop: LoopRuntime(loop, new_loop=uvloop.new_event_loop),
    "local": lambda loop: LoopRuntime(loop, loop),
}


@pytest.fixture(params=MADE)
async def runtime(request: pytest.FixtureRequest) -> Any:
    made = MADE[request.param](asyncio.get_running_loop())
    yield made
    await made.close()


async def test_results_and_errors_come_back_on_the_nodes_loop(runtime: EffectsRuntime) -> None:
    endings = Endings()

    async def works() -> int:
        return 7

    async def fails() -> int:
        raise ValueError("no")

    runtime.run(works, endings.done)
    runtime.run(fails, endings.done)
    await endings.wait(2)
    assert endings.threads == {threading.get_ident()}
    assert endings.heard[0] == (7, None)
    assert isinstance(endings.heard[1][1], ValueError)


async def test_close_cancels_running_work_and_reports_it(runtime: EffectsRuntime) -> None:
    endings = Endings()
    started = threading.Event()

    async def hangs() -> None:
        started.set()
        await asyncio.get_running_loop().create_future()

    runtime.run(hangs, endings.done)
    await asyncio.to_thread(started.wait, 20)
    await runtime.close()
    await endings.wait(1)
    assert isinstance(endings.heard[0][1], asyncio.CancelledError)


async def test_close_is_idempotent(runtime: EffectsRuntime) -> None:
    await runtime.close()
    await runtime.close()


@pytest.mark.scenario("S40")
async def test_a_handler_that_blocks_blocks_only_its_own_loop() -> None:
    runtime = LoopRuntime(asyncio.get_running_loop())
    endings = Endings()
    release, started = threading.Event(), threading.Event()

    async def blocks() -> int:
        started.set()
        release.wait(20)
        return threading.get_ident()

    runtime.run(blocks, endings.done)
    await asyncio.to_thread(started.wait, 20)
    # The node's loop completes an iteration while the handler is still blocked.
    await asyncio.sleep(0)
    assert not endings.heard
    release.set()
    await endings.wait(1)
    assert endings.heard[0][0] != threading.get_ident()
    await runtime.close()


async def test_completions_for_a_loop_that_is_gone_are_dropped() -> None:
    other = asyncio.new_event_loop()
    other.close()
    runtime = LoopRuntime(other)
    ended = threading.Event()

    async def works() -> None:
        ended.set()

    runtime.run(works, lambda result, error: None)
    await asyncio.to_thread(ended.wait, 20)
    await runtime.close()
    assert not runtime._tasks


async def test_work_for_a_closed_runtime_fails_as_unavailable() -> None:
    runtime = LoopRuntime(asyncio.get_running_loop())
    await runtime.close()
    heard: asyncio.Future[BaseException | None] = asyncio.get_running_loop().create_future()

    async def work() -> None:
        raise AssertionError("never started")

    runtime.run(work, lambda result, error: heard.set_result(error))
    async with asyncio.timeout(10):
        assert isinstance(await heard, ResourceUnavailable)


async def test_final_callback_runs_on_effects_loop_after_all_work() -> None:
    """A connection can only be closed on the loop that opened it."""
    seen: list[tuple[str, asyncio.AbstractEventLoop]] = []
    begun = threading.Event()

    async def note(what: str) -> None:
        seen.append((what, asyncio.get_running_loop()))

    async def endless() -> None:
        begun.set()
        try:
            await asyncio.Event().wait()
        finally:
            await note("ended")

    runtime = LoopRuntime(asyncio.get_running_loop(), last=lambda: note("last"))
    endings = Endings()
    runtime.run(endless, endings.done)
    await asyncio.to_thread(begun.wait, 20)
    await runtime.close()
    await endings.wait(1)
    assert [what for what, _ in seen] == ["ended", "last"]
    assert seen[0][1] is seen[1][1] is not asyncio.get_running_loop()


async def test_close_waits_for_work_that_its_loop_has_not_started_yet() -> None:
    runtime = LoopRuntime(asyncio.get_running_loop())
    endings, release = Endings(), threading.Event()

    async def cleans_up() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            for _ in range(10):
                await asyncio.sleep(0)

    runtime.loop.call_soon_threadsafe(release.wait, 20)
    runtime.run(cleans_up, endings.done)
    asyncio.get_running_loop().call_soon(release.set)
    await runtime.close()
    await endings.wait(1)


async def test_work_does_not_inherit_the_context_of_the_code_that_woke_the_node(runtime: EffectsRuntime) -> None:
    language, endings = contextvars.ContextVar("language", default="en"), Endings()

    async def work() -> str:
        return language.get()

    language.set("de")
    runtime.run(work, endings.done)
    await endings.wait(1)
    assert endings.heard[0][0] == "en"


async def test_work_on_the_nodes_loop_ends_before_the_resources_are_closed():
    endings, ended_before = Endings(), []

    async def last():
        ended_before.extend(type(error) for _, error in endings.heard)

    runtime = GuardedRuntime(LoopRuntime(asyncio.get_running_loop(), last=last), lambda done: done)
    runtime.run(asyncio.Event().wait, endings.done, only_waits=True)
    await runtime.close()
    assert ended_before == [asyncio.CancelledError]


@pytest.mark.parametrize("traced", [False, True])
async def test_only_untraced_sqlite_batches_are_awaited_on_the_nodes_loop(traced, tmp_path, monkeypatch):
    outbox, loops, execute = Outbox(), [], SqliteResource.execute
    outbox.sqlite("ledger", tmp_path / "ledger.db", effects={"credit": "SELECT 1"})
    outbox.handlers("provider", guarantee="keyed")
    credit = outbox.declare("credit", resource="ledger", payload=dict)

    @outbox.effect(resource="provider")
    async def pay(context, payload: dict) -> None:
        loops.append(asyncio.get_running_loop())

    async def watched(*arguments):
        loops.append(asyncio.get_running_loop())
        return await execute(*arguments)

    monkeypatch.setattr(SqliteResource, "execute", watched)
    monkeypatch.setattr("fencepost.outbox.dispatch.dispatcher.has_opentelemetry", lambda: traced)
    async with Cluster(1, outbox=lambda: outbox):
        for effect in (credit, pay):
            await (await outbox.submit(effect, {})).result()
    assert [each is asyncio.get_running_loop() for each in loops] == [not traced, False]
