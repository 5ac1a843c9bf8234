"""examples/billing on PostgreSQL, with three nodes and two workers that are killed, frozen and redeployed.

The full run: ``BILLING_SUBSCRIBERS=25000 pytest -m endure -s tests/examples/test_billing_faults.py``. It takes about
twenty minutes on two cores.
"""

import asyncio
import json
import os
import re
import signal
import time
from collections import Counter
from contextlib import AsyncExitStack

import aiohttp
import pytest

from fencepost.api.commands import ListCommands, ResolveCommand
from fencepost.jepsen.cluster.local import free_port
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.jepsen.rigs.servers import reachable

from ..end_to_end.support import steady
from ..servers.postgres import PostgresServer
from ..servers.program import running as server
from ..waiting import eventually_async
from .billing_judge import Records, Subscriber, faults_in
from .programs import balancer, copied, running
from .shop import request

pytestmark = [pytest.mark.endure, pytest.mark.servers]

SUBSCRIBERS = int(os.environ.get("BILLING_SUBSCRIBERS", "200"))
ROUNDS = max(1, SUBSCRIBERS // 5000)
PERIOD_S = float(os.environ.get("BILLING_PERIOD_S", max(8, SUBSCRIBERS / 75)))
"""The run takes 1.8 periods. On a machine that cannot keep up it takes longer, and further renewals add to its work."""
WITHIN_S = 180 + SUBSCRIBERS / 15
CARDS = {1: "declined", 2: "lost", 3: "busy"}
"""By the subscriber's number modulo 100."""
LEAD_S = {0: PERIOD_S / 2, 1: 0.3, 2: 0}
"""By the number modulo 20: how long before the renewal the subscriber cancels. The last ones race with it."""


async def until(look, what):
    return await eventually_async(look, within_s=WITHIN_S, what=what, interval_s=max(0.25, SUBSCRIBERS / 10000))


async def at(moment):
    await asyncio.sleep(moment - time.time())


class Run:
    def __init__(self, processes, cluster, database, workers):
        self.processes, self.cluster, self.database, self.workers = processes, cluster, database, workers
        self.numbers = iter(range(SUBSCRIBERS))
        self.subscribers = {}
        self.done = Counter()

    # -- customers ------------------------------------------------------------------------------------

    async def subscribe(self, web, number):
        subscriber = Subscriber(CARDS.get(number % 100, "good"), time.time())
        customer = {"email": f"customer{number}@example.org", "card": subscriber.card}
        async with web.post("/subscriptions", json=customer) as response:
            subscription = await response.json()
        self.subscribers[subscription] = subscriber
        return subscription

    async def cancel(self, web, subscription, lead_s):
        subscriber = self.subscribers[subscription]
        await at(subscriber.asked_at + PERIOD_S - lead_s)
        async with web.delete(f"/subscriptions/{subscription}"):
            subscriber.cancelled_at = time.time()

    async def first_customer(self, web):
        """However slow the faults make the rest, this one cancels a renewal that is already scheduled."""
        subscription = await self.subscribe(web, next(self.numbers))
        await until(lambda: self.database.query("SELECT FROM invoice"), "the first invoice")
        await self.cancel(web, subscription, PERIOD_S)

    async def customers(self, web, tasks):
        start = time.time()
        for number in self.numbers:
            # Spread the subscriptions over a period, so that there is work during every fault.
            await at(start + PERIOD_S * 0.8 * number / SUBSCRIBERS)
            subscription = await self.subscribe(web, number)
            if number % 20 in LEAD_S:
                tasks.create_task(self.cancel(web, subscription, LEAD_S[number % 20]))

    # -- faults ---------------------------------------------------------------------------------------

    async def start_worker(self, name):
        port = self.workers[name]
        # The application's pool is open until the process ends. As an error, uvloop's warning would block the exit.
        program = "-W", "ignore::ResourceWarning", "-m", "fencepost"
        self.processes.start(name, *program, "worker", "billing:outbox", "--listen", f"127.0.0.1:{port}")
        await until(lambda: reachable(port), f"worker {name}")

    async def kill_leader(self):
        leader = (await self.cluster.leader())["node_id"]
        self.cluster.kill(leader)
        await self.cluster.leader(besides=[leader])
        self.cluster.start(leader)

    async def freeze_leader(self):
        leader = (await self.cluster.leader())["node_id"]
        self.cluster.freeze(leader)
        await self.cluster.leader(besides=[leader], within_s=WITHIN_S)
        self.cluster.thaw(leader)

    async def kill_worker(self):
        self.processes.kill("w1")
        await self.start_worker("w1")

    async def freeze_worker(self):
        """The worker wakes up with calls and open transactions of a leader that has been replaced."""
        self.processes.by_name["w2"].send_signal(signal.SIGSTOP)
        try:
            await self.kill_leader()
        finally:
            self.processes.by_name["w2"].send_signal(signal.SIGCONT)

    async def redeploy_workers(self):
        for name in self.workers:
            self.processes.by_name[name].terminate()
            await asyncio.to_thread(self.processes.by_name[name].wait, WITHIN_S)
            await self.start_worker(name)

    async def faults(self):
        plan = [self.kill_worker, self.freeze_worker, self.freeze_leader, self.redeploy_workers] * ROUNDS
        start = time.time()
        for number, fault in enumerate(plan):
            await at(start + 1.6 * PERIOD_S * (number + 0.3) / len(plan))
            await fault()
            self.done[fault.__name__] += 1

    # -- the end --------------------------------------------------------------------------------------

    async def has_renewed(self, client, provider):
        """Whether the second period is settled for every subscription that has one.

        A late cancellation stops the retries of a charge whose response was lost. Such a charge is in doubt, and is
        resolved here from the provider's records, as an operator would.
        """
        for command in (await client.ask(ListCommands(state="in-doubt"))).commands:
            order = command.id.removeprefix("invoice-")
            assert self.subscribers[int(order.split("-")[0])].cancelled_at < time.time(), command
            charges = json.loads(request(provider, "GET", f"/charges?order={order}")[1])
            finding, result = ("done", json.dumps(charges[0]["id"])) if charges else ("failed", "")
            await client.ask(ResolveCommand(id=command.id, finding=finding, result=result, note="looked it up"))
            self.done["resolved"] += 1
        return not self.database.query("""SELECT FROM subscription s WHERE NOT EXISTS (SELECT FROM invoice
            WHERE subscription = s.id AND period = least(1, s.period) AND state <> 'in-doubt') LIMIT 1""")

    def records(self, provider):
        """The invoices are read first, so that the provider's records include everything that they name."""
        invoices = self.database.query("SELECT subscription, period, state, payment FROM invoice")
        made = (json.loads(request(provider, "GET", path)[1]) for path in ("/charges", "/receipts"))
        return Records([tuple(each) for each in invoices], *made)


async def test_each_subscriber_is_charged_once_a_period_and_not_after_cancelling(tmp_path, monkeypatch):
    folder = copied("billing", tmp_path)
    [provider] = re.findall(r"127\.0\.0\.1:\d+", (folder / "provider.py").read_text())
    service, web_port, workers = f"127.0.0.1:{free_port()}", free_port(), {"w1": free_port(), "w2": free_port()}
    async with AsyncExitStack() as stack:
        database = stack.enter_context(server(PostgresServer))
        database.restart(max_connections="100", autovacuum="on", shared_buffers="128MB")
        monkeypatch.setenv("DATABASE_URL", database.url.replace("postgresql://", "postgresql+asyncpg://"))
        monkeypatch.setenv("STRIPE_URL", f"http://{provider}")
        monkeypatch.setenv("BILLING_PERIOD_S", str(PERIOD_S))
        monkeypatch.setenv("BILLING_CLUSTER", "1")
        processes = stack.enter_context(running(folder))
        processes.start("provider", "provider.py")
        processes.start("web", "-m", "uvicorn", "billing:app", "--port", str(web_port), "--no-access-log")
        define = ["definitions", "billing:outbox", "--service", f"http://{service}", "--batch-limit", "8"]
        _, definitions = await asyncio.gather(
            asyncio.to_thread(processes.run, "-m", "alembic", "upgrade", "head"),
            asyncio.to_thread(processes.run, "-m", "fencepost", *define),
        )
        cluster = LocalCluster(tmp_path / "cluster", **steady(definitions))
        run = Run(processes, cluster, database, workers)
        await stack.enter_async_context(balancer(service, workers.values()))
        await stack.enter_async_context(cluster)
        cluster.start()
        await asyncio.gather(*map(run.start_worker, workers), until(lambda: reachable(web_port), "the web server"))
        await cluster.all_ready(within_s=WITHIN_S)

        started = time.monotonic()
        web = aiohttp.ClientSession(f"http://127.0.0.1:{web_port}", raise_for_status=True)
        async with web, asyncio.TaskGroup() as tasks:
            await run.first_customer(web)
            for _ in range(4):
                tasks.create_task(run.customers(web, tasks))
            await run.faults()
        client = await stack.enter_async_context(cluster.client(timeout_s=WITHIN_S))
        await until(lambda: run.has_renewed(client, provider), "the second period is settled")
        invoices = run.records(provider).invoices
        paid = {payment for _, period, _, payment in invoices if payment and period <= 1}
        await until(lambda: paid <= {each["charge"] for each in run.records(provider).receipts}, "the receipts")
        records = run.records(provider)
        ended_at = time.time()

    states = Counter(state for _, _, state, _ in records.invoices)
    print(f"\n{len(run.subscribers)} subscribers in {time.monotonic() - started:.0f} s: {dict(states)};")
    print(f"{len(records.charges)} charges; {len(records.receipts)} receipts; {dict(run.done)}")
    assert len(run.subscribers) == SUBSCRIBERS
    assert faults_in(records, run.subscribers, PERIOD_S, ended_at) == []
    assert set(states) >= {"succeeded", "failed", "cancelled"}
