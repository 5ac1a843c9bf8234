"""The handler of ``benchmarks.workers``, as each system's worker loads it.

python -m benchmarks.worker_handlers URL PORT    runs the DBOS worker, which listens on PORT once it is ready
"""

import asyncio
import sys
from typing import Any

import uvloop

from benchmarks.effects_workers import note_call
from fencepost import EffectContext, Outbox

POLL_S = 0.01
"""DBOS's default is a second."""
Order = dict[str, Any]

outbox = Outbox()
outbox.handlers("shop", guarantee="keyed")


def charged(order: Order) -> dict[str, str]:
    note_call(order["id"])
    return {"charged": order["id"]}


@outbox.effect("charge", resource="shop", payload=dict)
async def charge(_: EffectContext, order: Order) -> Any:
    return charged(order)


def restate_app() -> Any:
    import restate

    service = restate.Service("shop")

    @service.handler()
    async def charge(_: Any, order: dict) -> dict:
        return charged(order)

    return restate.app([service])


async def dbos_worker(url: str, port: int) -> None:
    from dbos import DBOS

    DBOS(config={"name": "bench", "system_database_url": url, "log_level": "ERROR"})

    @DBOS.workflow(name="charge")
    async def charge(order: Order) -> Any:
        return charged(order)

    DBOS.launch()
    await DBOS.register_queue_async("shop", polling_interval_sec=POLL_S)
    ready = await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", port)
    await ready.serve_forever()


if __name__ == "__main__":
    uvloop.run(dbos_worker(sys.argv[1], int(sys.argv[2])))
