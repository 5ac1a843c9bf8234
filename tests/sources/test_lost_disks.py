"""A backup and the kept rows lose nothing when all three disks are destroyed under load."""

import asyncio
import shutil
from collections import Counter
from datetime import UTC, datetime, timedelta

import pytest

from fencepost.jepsen.rigs.nodes import LocalCluster

from ..cli.running import run
from ..waiting import eventually_async
from .support import only_postgres

pytestmark = pytest.mark.endure

ORDERS = 5000
DEFINITIONS = """
[sources.shop]
keep_rows = "1d"
wait_for_cancellations = true
{keys}
[resources.cards]
{keys}
[resources.cards.effects.charge]
sql = "INSERT INTO charges(name, lane) VALUES (:operation_id, :lane)"
"""
# Each renewal enqueues the next one in its own transaction.
SCHEMA = """
CREATE TABLE charges(id serial PRIMARY KEY, name text, lane text);
CREATE FUNCTION renew() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO fencepost_outbox(operation_id, resource, effect, not_before)
        SELECT 'renew-' || count(*), 'cards', 'charge', now() + '0.5 s' FROM charges WHERE name LIKE 'renew-%';
    RETURN NULL;
END $$;
CREATE TRIGGER renew AFTER INSERT ON charges FOR EACH ROW WHEN (NEW.name LIKE 'renew-%') EXECUTE FUNCTION renew()
"""


@only_postgres
async def test_no_order_is_lost_or_charged_twice(shop):
    shop.execute(SCHEMA)
    backup, first, second = str(shop.folder / "backup"), ORDERS // 3, 2 * ORDERS // 3

    def order(numbers, connection):
        for number in numbers:
            shop.insert("{}", on=connection, operation_id=f"order-{number}", lane=str(number % 50))

    def charged(kind):
        rows = shop.execute(f"SELECT name FROM charges WHERE name LIKE '{kind}-%' ORDER BY id").fetchall()
        return [int(name.partition("-")[2]) for (name,) in rows]

    def schedule(numbers):
        for number in numbers:
            shop.insert("{}", operation_id=f"payout-{number}", lane="", not_before=due.isoformat())

    async def cli(*words):
        return (await asyncio.to_thread(run, *map(str, words))).exit_code

    async with LocalCluster(shop.folder / "c", definitions=DEFINITIONS.format(keys=shop.keys)) as cluster:
        cluster.start()
        await cluster.ready()
        endpoints = "--endpoints", ",".join(cluster.endpoints.values())
        shop.insert("{}", operation_id="renew-0", lane="")
        await asyncio.to_thread(order, range(first), shop.connect())
        due = datetime.now(UTC) + timedelta(seconds=20)
        schedule(range(20))
        await eventually_async(lambda: not shop.errors())
        assert await cli("snapshot", "save", backup, *endpoints) == 0
        renewals = len(charged("renew"))
        schedule(range(20, 40))
        for number in range(1, 40, 2):
            shop.insert("{}", operation_id=f"payout-{number}", resource="", effect="cancel", lane="")
        assert datetime.now(UTC) < due, "the cancellations must be timely"
        await eventually_async(lambda: len(charged("renew")) > renewals + 1)
        await asyncio.to_thread(order, range(first, second), shop.connect())
        await eventually_async(lambda: len(charged("order")) > first)
        cluster.kill_all()
        rest = asyncio.create_task(asyncio.to_thread(order, range(second, ORDERS), shop.connect()))
        for node in cluster.nodes:
            shutil.rmtree(cluster.data_path(node))
            assert await cli("snapshot", "restore", backup, cluster.data_path(node), "--node", node) == 0
        renewals = len(charged("renew"))
        cluster.start()
        await cluster.leader()
        assert await cli("cluster", "release", *endpoints) == 0
        await rest

        async def finished():
            pending = (await cluster.leader())["resources"]["cards"]["pending"]
            return pending <= 1 and len(charged("order")) >= ORDERS and len(charged("renew")) > renewals + 2

        await eventually_async(finished, within_s=120, what="all commands")
        await eventually_async(lambda: len(charged("payout")) >= 20, what="the last payout")
        assert await cli("check", "health", "--strict", *endpoints) == 0
    by_lane = sorted(charged("order"), key=lambda number: number % 50)
    assert by_lane == sorted(range(ORDERS), key=lambda number: number % 50)
    assert Counter(charged("payout")) == Counter(range(0, 40, 2))
    assert charged("renew") == list(range(len(charged("renew"))))
