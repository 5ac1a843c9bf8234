"""An operator handles a payment provider's outage from the command line, on three real nodes under load.

INCIDENT_PHASE_S sets how long each phase lasts.
"""

import asyncio
import itertools
import json
import os
import time
from collections import Counter

import pytest

from fencepost.jepsen.rigs.cluster.keyed_api import KeyedApi
from fencepost.outbox.requests import Wait
from fencepost.outbox.state.codec import Command

from ..waiting import eventually_async
from .support import LEDGER, Load, command, credit, on_every_node, share_definitions, steady

pytestmark = pytest.mark.endure

PHASE_S = float(os.environ.get("INCIDENT_PHASE_S", "3"))
ORDERS_PER_S = 100

PAYMENTS = """
[resources.payments]
kind = "http"
guarantee = "keyed"
url = "http://127.0.0.1:{port}"
authorization_file = "token"
backoff_max = "2s"
effects.charge.path = "/charges"
"""
REFUND = 'effects.refund.path = "/refunds"\n'


class Provider(KeyedApi):
    """A payment provider that charges once per idempotency key.

    During an outage it charges and then answers 503, so a retry under a new key would cause a second charge.
    """

    def __init__(self, log):
        super().__init__(log)
        self.token, self.trouble = "Bearer old", 0
        self.answers = []
        """The time and status of each request."""

    async def respond(self, method, target, headers, body):
        status = 401 if headers["Authorization"] != self.token else self.trouble or 201
        self.answers.append((time.monotonic(), status))
        if status in (201, 503):
            self.record(headers["Idempotency-Key"], body, effect=target)
        return status, {}, {"Retry-After": "1"} if status == 429 else {}

    def applied(self, effect):
        return Counter(json.loads(row["payload"])["order"] for row in self.first.values() if row["effect"] == effect)


async def phase_passes():
    await asyncio.sleep(PHASE_S)


def order(name, effect="charge"):
    return Command(f"{effect}-{name}", "payments", effect, "", json.dumps({"order": name}).encode())


async def test_an_operator_gets_through_a_provider_outage_without_restarting_a_node(make_cluster, tmp_path):
    provider, placed, closing = Provider(tmp_path / "calls"), [], asyncio.Event()

    async def orders():
        for number in itertools.count():
            if closing.is_set():
                return
            placed.append(f"order-{number}")
            yield order(placed[-1])
            await asyncio.sleep(1 / ORDERS_PER_S)

    async def payments():
        return {each["name"]: each for each in json.loads(await run("resource list -o json"))["items"]}["payments"]

    async def sees(status, *states):
        """Wait until the resource's health shows the HTTP error ``status``, and return the time at which it did."""

        async def look():
            health = (await payments())["health"]
            return health["state"] in states and f"HTTP {status}" in health["last_error"] and health["remedy"]

        await eventually_async(look, within_s=30, what=f"health that shows {status}")
        seen = time.monotonic()
        assert f"HTTP {status}" in await run("status")
        await run("check health payments", code=8)
        await run("check ready")
        return seen

    async def run(line, code=0):
        return await command(cluster, line, code)

    async def holds(condition):
        await eventually_async(condition, within_s=60 + 10 * PHASE_S, what="the provider's state")

    async with await asyncio.start_server(provider.connection, "127.0.0.1", 0) as server:
        cluster = make_cluster(**steady(""))
        definitions = LEDGER + PAYMENTS.format(port=server.sockets[0].getsockname()[1])
        shared, token = share_definitions(cluster, definitions), cluster.folder / "token"
        token.write_text("Bearer old\n")
        cluster.start()
        await cluster.all_ready()
        processes = dict(cluster.processes)
        async with (
            cluster.client(timeout_s=60) as client,
            Load(client, orders(), wait=Wait.COMMITTED, window=256) as load,
        ):
            await holds(lambda: len(provider.first) > ORDERS_PER_S)
            await run("check health")

            provider.trouble = 429
            await sees(429, "degraded", "failing")
            await phase_passes()

            provider.trouble = 503
            failing_since = await sees(503, "failing")
            await phase_passes()

            provider.token, provider.trouble = "Bearer new", 0
            await sees(401, "failing")
            await client.submit(credit("during-the-outage"))

            await run("resource pause payments")

            async def nothing_in_flight():
                return (await payments())["in_flight"] == 0

            await eventually_async(nothing_in_flight, within_s=30, what="the end of the running calls")
            before_pause = len(provider.answers)
            failed = [at for at, _ in provider.answers if at >= failing_since]
            assert failed
            assert max(sum(at <= each < at + 1 for each in failed) for at in failed) <= 2

            token.write_text("Bearer new\n")
            killed = (await cluster.leader())["node_id"]
            cluster.kill(killed)
            leader = (await cluster.ready(besides=[killed]))["node_id"]
            cluster.start(killed)
            await run(f"wait --for node={killed}:caught-up --timeout 60s")
            await holds(lambda: any(line.get("event") == "secret_changed" for line in cluster.log_lines(leader)))
            shared.write_text(definitions + REFUND)
            assert (await run("node reload")).count("changed resources.payments\n") == 3
            await client.submit(order("order-0", "refund"), wait=Wait.COMMITTED)
            await client.submit(credit("during-the-pause"))
            await phase_passes()
            assert (await payments())["health"]["state"] == "paused"
            assert len(provider.answers) == before_pause

            await run("resource resume payments")
            await holds(lambda: len(provider.answers) > before_pause + ORDERS_PER_S)
            closing.set()
            await load.finished()
        await on_every_node(cluster, lambda status: status["resources"]["payments"]["pending"] == 0)
        assert [node for node in cluster.running() if cluster.processes[node] is not processes[node]] == [killed]
        assert len(cluster.running()) == 3
        end = await payments()
        await cluster.stop()

    assert not load.errors
    assert (end["dead"], end["in_doubt"]) == (0, 0)
    assert {status for _, status in provider.answers[before_pause:]} == {201}
    assert provider.applied("/charges") == Counter(placed)
    assert provider.applied("/refunds") == {"order-0": 1}
