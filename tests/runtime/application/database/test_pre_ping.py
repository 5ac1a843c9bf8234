"""SQLAlchemy's pool pings a connection before a session has it, and that ping can meet a dead socket."""

import asyncio

from ....waiting import eventually_async
from .support import apply, in_node, outcome_of, using
from .test_servers import Failover, on


@using("postgres:session")
async def test_a_handler_does_not_wait_for_the_ping_of_a_dead_connection(bank, pytestconfig, monkeypatch):
    failover = await Failover().begin(bank, pytestconfig)
    await bank.connected(bank.driver, pool_pre_ping=True)
    resource, pinged = await apply(await in_node(bank), "a"), []
    ping = bank.engine.dialect.do_ping
    monkeypatch.setattr(bank.engine.dialect, "do_ping", lambda connection: pinged.append(1) or ping(connection))
    failover.move(silently=True)
    running = asyncio.create_task(outcome_of(resource, on(failover.new_name, "b")))
    await eventually_async(lambda: pinged, what="the ping")
    assert await resource._find_server(failover.old_name) == failover.new_name
    await eventually_async(lambda: not resource._runner.live.handlers(), what="the end of the call")
    await asyncio.gather(running, return_exceptions=True)
