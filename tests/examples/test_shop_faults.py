"""examples/shop on three nodes, two workers and PostgreSQL, while each of them fails.

The full run: ``SHOP_ORDERS=20000 pytest -m endure -s tests/examples/test_shop_faults.py``.
"""

import asyncio
import itertools
import json
import os
import signal
from collections import Counter
from contextlib import AsyncExitStack, suppress
from functools import partial

import pytest

from fencepost import FencepostError
from fencepost.api.commands import CancelCommand, ListCommands, ResolveCommand
from fencepost.jepsen.cluster.local import free_port
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.jepsen.rigs.servers import reachable

from ..end_to_end.support import steady
from ..servers.postgres import PostgresServer
from ..servers.program import running as server
from ..waiting import eventually_async
from .programs import balancer, copied, running
from .shop import Shop

pytestmark = [pytest.mark.endure, pytest.mark.servers]

ORDERS = int(os.environ.get("SHOP_ORDERS", "600"))
ROUNDS = max(1, ORDERS // 4000)
WITHIN_S = 120 + ORDERS / 50
APPLICATION = "django.core.wsgi:get_wsgi_application()"
UNFINISHED = ("committed", "dispatched", "retry-wait", "in-doubt")

# The shop's own handlers, with faults added inside them. The test turns a fault on by creating a file.
WORKER = """\
import ctypes, os, pathlib, signal
from django.db import transaction
from django.db.models.signals import post_save
from shop.effects import outbox
from shop.models import Receipt

def claim(fault):
    try:
        os.unlink(fault)
    except FileNotFoundError:
        return False
    return True

def receipt_saved(**_):
    pathlib.Path(f"served-by-{os.getpid()}").touch()
    if claim("hold-gil"):
        ctypes.PyDLL(None).sleep(10)  # Unlike CDLL, it keeps the GIL during a call.
        pathlib.Path("held-gil").touch()
    if claim("die"):
        transaction.on_commit(lambda: signal.raise_signal(signal.SIGKILL))

post_save.connect(receipt_saved, Receipt)
"""


def order_form(number):
    """Return an order. Of every 50, two are declined, two become in doubt, and one waits until it is cancelled."""
    card = {1: "declined", 2: "declined", 3: "error-before", 4: "error-after"}.get(number % 50, "good")
    form = {"email": f"customer{number}@example.org", "cents": 100 + number, "card": card}
    return {**form, "pay_tomorrow": "on"} if number % 50 == 5 else form


async def until(look, what):
    return await eventually_async(look, within_s=WITHIN_S, what=what)


async def commands(client, **filters):
    found, after = [], 0
    while True:
        page = await client.ask(ListCommands(limit=1000, after_index=after, **filters))
        found += page.commands
        if not (after := page.next_after):
            return found


class Run:
    def __init__(self, shop, processes, cluster, database):
        self.shop, self.processes, self.cluster, self.database = shop, processes, cluster, database
        self.workers = {"w1": free_port(), "w2": free_port()}
        self.numbers = itertools.count()
        self.placed = 0
        self.allowed = 0
        """Customers stop after this many orders. The limit rises in steps, so that orders run during every fault."""
        self.done = Counter()
        self.nobody_frozen = asyncio.Lock()
        """Held while a node is frozen.

        In-doubt commands are not resolved then, because a frozen leader may still send its request.
        """

    # -- customers and the operator -------------------------------------------------------------------

    async def customer(self):
        while (number := next(self.numbers)) < ORDERS:
            await until(lambda number=number: number < self.allowed, "the next fault")
            # Like a person, the customer orders again after an error, although the first order may exist.
            order = partial(asyncio.to_thread, self.shop.order, **order_form(number))
            await eventually_async(order, within_s=WITHIN_S, what="an order")
            self.placed += 1

    async def operator(self, client):
        while True:
            with suppress(FencepostError):  # There may be no leader, or a command's state may have changed.
                await self.decide(client)
            await asyncio.sleep(0.3)

    async def decide(self, client):
        """Cancel tomorrow's orders and a few running ones. Resolve in-doubt commands from the provider's records."""
        for command in await commands(client, resource="payments", states=UNFINISHED):
            number = int(command.id.removeprefix("charge-"))
            if command.state == "in-doubt":
                async with self.nobody_frozen:
                    charges = await asyncio.to_thread(self.shop.charges, number)
                    finding, result = ("done", json.dumps(charges[0]["id"])) if charges else ("failed", "")
                    await client.ask(ResolveCommand(id=command.id, finding=finding, result=result, note="looked it up"))
                self.done[f"resolved as {finding}"] += 1
            elif number % 20 == 0 or (command.state == "committed" and await self.is_for_tomorrow(client, command)):
                await client.ask(CancelCommand(id=command.id))
                self.done["cancellations"] += 1

    async def is_for_tomorrow(self, client, command):
        return (await client.call("command.get", {"id": command.id}))["not_before_ns"]

    # -- faults ---------------------------------------------------------------------------------------

    async def start_worker(self, name):
        port = self.workers[name]
        self.processes.start(name, "-m", "fencepost", "worker", "faulty:outbox", "--listen", f"127.0.0.1:{port}")
        await until(lambda: reachable(port), f"worker {name}")

    async def hold_gil(self):
        before = await self.cluster.all_ready()
        (self.shop.folder / "hold-gil").touch()
        await until((self.shop.folder / "held-gil").exists, "a worker has held the GIL")
        assert (await self.cluster.all_ready())["term"] == before["term"]

    async def kill_leader(self):
        leader = (await self.cluster.leader())["node_id"]
        self.cluster.kill(leader)
        await self.cluster.leader(besides=[leader])
        self.cluster.start(leader)

    async def freeze_leader(self):
        async with self.nobody_frozen:
            leader = (await self.cluster.leader())["node_id"]
            self.cluster.freeze(leader)
            successor = await self.cluster.ready(besides=[leader], within_s=WITHIN_S)
            self.cluster.thaw(leader)
            await self.cluster.caught_up(successor["commit_index"], leader, within_s=WITHIN_S)

    async def kill_worker(self):
        """The worker dies after it has committed a receipt and before it replies."""
        (self.shop.folder / "die").touch()
        started = self.processes.by_name
        [dead] = await until(lambda: [name for name in self.workers if started[name].poll() is not None], "a death")
        await self.start_worker(dead)

    async def redeploy_workers(self):
        for name in self.workers:
            process = self.processes.by_name[name]
            process.terminate()
            await asyncio.to_thread(process.wait, WITHIN_S)
            await self.start_worker(name)

    async def restart_database(self):
        await asyncio.to_thread(self.database.end, signal.SIGQUIT)
        await self.database.start(**self.database.options)

    async def faults(self):
        each_round = [self.kill_leader, self.kill_worker, self.restart_database, self.freeze_leader]
        plan = [self.hold_gil, *[*each_round, self.redeploy_workers] * ROUNDS]
        for number, fault in enumerate(plan, 1):
            start, end = self.allowed, ORDERS * number // len(plan)
            self.allowed, under_way = (start + end) // 2, start + (end - start) // 4
            await until(lambda under_way=under_way: self.placed >= under_way, "orders under way")
            self.allowed = end
            await fault()
            self.done[fault.__name__] += 1

    async def drain(self, client):
        async def idle():
            if self.database.query("SELECT 1 FROM fencepost_outbox LIMIT 1"):
                return False
            # A follow-up is listed only once it is in the log, so also require that the log did not grow meanwhile.
            applied = (await self.cluster.ready())["applied_index"]
            unfinished = await commands(client, states=UNFINISHED)
            return not unfinished and (await self.cluster.ready())["last_index"] == applied

        await eventually_async(idle, within_s=WITHIN_S, what="every command has ended")


async def test_orders_are_charged_settled_and_receipted_once(tmp_path, monkeypatch):
    shop = Shop(copied("shop", tmp_path))
    (shop.folder / "faulty.py").write_text(WORKER)
    service = f"127.0.0.1:{free_port()}"
    async with AsyncExitStack() as stack:
        database = stack.enter_context(server(PostgresServer))
        database.restart(max_connections="100", autovacuum="on")
        monkeypatch.setenv("DATABASE_URL", database.url)
        monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "shop.settings")
        processes = stack.enter_context(running(shop.folder))
        definitions = processes.run("-m", "fencepost", "definitions", "faulty:outbox", "--service", f"http://{service}")
        cluster = LocalCluster(tmp_path / "cluster", **steady(definitions))
        run = Run(shop, processes, cluster, database)
        await stack.enter_async_context(balancer(service, run.workers.values()))
        await stack.enter_async_context(cluster)

        processes.run("manage.py", "migrate")
        processes.start("provider", "provider.py")
        processes.start("web", "-m", "gunicorn", "--bind", shop.web, "--threads", "4", APPLICATION)
        cluster.start()
        await asyncio.gather(*map(run.start_worker, run.workers))
        await cluster.all_ready(within_s=WITHIN_S)

        client = await stack.enter_async_context(cluster.client(timeout_s=5))
        async with asyncio.TaskGroup() as tasks:
            operator = tasks.create_task(run.operator(client))
            customers = [tasks.create_task(run.customer()) for _ in range(4)]
            await run.faults()
            await asyncio.wait(customers)
            await run.drain(client)
            operator.cancel()

        ended = {command.id: command.state for command in await commands(client, resource="payments")}
        charges = shop.charges()
        orders = database.query("SELECT id, state, payment, cents FROM shop_order")
        receipts = Counter(order for (order,) in database.query("SELECT order_id FROM shop_receipt"))

    states = Counter(order["state"] for order in orders)
    print(f"\n{len(orders)} orders: {dict(states)}; {len(charges)} charges; {receipts.total()} receipts; {run.done}")
    paid = [order for order in orders if order["state"] == "succeeded"]
    assert len(orders) >= ORDERS
    assert {f"charge-{order['id']}": order["state"] for order in orders} == ended
    # Exactly the paid orders were charged, once each, and each stores the id of its charge.
    assert sorted((each["order"], each["id"], each["cents"]) for each in charges) == sorted(
        (order["id"], order["payment"], order["cents"]) for order in paid
    )
    assert receipts == Counter(order["id"] for order in paid)
    assert set(states) == {"succeeded", "failed", "cancelled", "dead"}
    assert run.done["resolved as done"]
    assert len(list(shop.folder.glob("served-by-*"))) > 2
