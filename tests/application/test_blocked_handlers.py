"""An async handler that blocks its event loop stops all calls and their timeouts, so health must show it."""

import threading

import pytest

from fencepost import Node, Outbox
from fencepost.base.loop_thread import LoopThread

from ..embedded.support import counting
from ..waiting import eventually_async


@pytest.mark.slow
@pytest.mark.parametrize("on_own_loop", [True, False])
async def test_a_blocked_loop_degrades_the_resources_that_wait_for_it(tmp_path, monkeypatch, on_own_loop):
    monkeypatch.setattr("fencepost.outbox.health.findings.BLOCKED_S", 0.1)
    application, go_on = LoopThread("application"), threading.Event()
    outbox = Outbox(handlers_on="own" if on_own_loop else application.start())
    outbox.handlers("mail", guarantee="keyed")
    outbox.handlers("idle", guarantee="keyed")

    @outbox.effect(resource="mail")
    async def send(context, blocks: bool) -> None:
        if blocks:
            go_on.wait(60)

    async def health_once(state):
        async def look():
            health = await outbox.health()
            return health["mail"].state == state and health

        return await eventually_async(look)

    try:
        async with Node(counting(tmp_path).settings_of("n1"), outbox=outbox):
            await (await outbox.submit(send, False)).result()
            await outbox.submit(send, True)
            health = await health_once("degraded")
            assert "event loop is blocked" in health["mail"].last_error
            assert health["idle"].state == "ok"
            go_on.set()
            await health_once("ok")
    finally:
        go_on.set()
        application.stop()
        application.join()
