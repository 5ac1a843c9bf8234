"""A real node lists the effects that its database has lost, and executes them again when it is told to."""

import pytest

from fencepost import Command
from fencepost.api.losses import ListLosses, RedoEffects
from fencepost.jepsen.rigs.nodes import LocalCluster

from ...waiting import eventually_async
from ..worker.processes import SECRET, WorkerProcess
from .support import alter, using

pytestmark = pytest.mark.endure

HANDLERS = """
import {driver}, fencepost

outbox = fencepost.Outbox()
outbox.database("db", connect=lambda: {driver}.connect("{address}"))

@outbox.effect(resource="db", payload=dict)
def pay(context, _, connection):
    connection.execute(f"INSERT INTO payments (id) VALUES ('{{context.operation_id}}')")
"""


async def worker(bank, folder):
    (folder / "effects.py").write_text(HANDLERS.format(driver=bank.driver, address=bank.url or bank.path))
    (folder / "secret").write_text(SECRET)
    process = WorkerProcess(folder)
    await bank.stack.enter_async_context(process)
    return (
        f'kind = "service"\nurl = "{process.url}"\nsecret_file = "../secret"\nguarantee = "fenced"\neffects.pay = {{}}'
    )


async def sql_kind(bank, _):
    kind = f'kind = "postgres"\nurl = "{bank.url}"' if bank.url else f'kind = "sqlite"\npath = "{bank.path}"'
    return f'{kind}\neffects.pay.sql = "INSERT INTO payments (id) VALUES (:operation_id)"'


@using("sqlite:sqlite3", "postgres:psycopg")
@pytest.mark.parametrize("place", [worker, sql_kind])
async def test_lost_effects_are_listed_and_redone_once(bank, tmp_path, place):
    definitions = f"[resources.db]\n{await place(bank, tmp_path)}\n"
    async with LocalCluster(tmp_path / "cluster", nodes=["n1"], definitions=definitions) as cluster:
        cluster.start()
        await cluster.ready()
        async with cluster.client(timeout_s=60) as client:

            async def pay(names):
                for name in names:
                    await client.submit(Command(name, "db", "pay", "lane", {}))

            async def losses():
                return sorted((each.id, each.lost) for each in (await client.ask(ListLosses())).commands)

            await pay("abc")
            alter(
                bank,
                "DELETE FROM payments WHERE id > 'a'",
                "DELETE FROM fencepost_operations WHERE operation_id > 'a'",
                "UPDATE fencepost_lanes SET log_index = (SELECT log_index FROM fencepost_operations)",
            )
            await pay("d")
            await eventually_async(losses, within_s=30, what="the list of losses")
            assert (await losses(), bank.payments()) == ([("b", "effect"), ("c", "effect")], ["a", "d"])
            assert [(await client.ask(RedoEffects("db"))).redone for _ in range(2)] == [2, 0]
            await pay("e")
            assert (await losses(), bank.payments()) == ([], list("adbce"))
