"""A cluster on separate machines, set up as the manual says: with host names, TLS and a firewall."""

import asyncio
import json
import sqlite3
import sys
from contextlib import closing

import pytest

from fencepost.testing.cluster.local import node_command

from ..own_network import in_own_network
from ..waiting import eventually_async
from .machines import CLIENT_PORT, HOSTS, HTTP_PORT, PEER_PORT, Machines, end
from .support import LEDGER, STEADY

pytestmark = [pytest.mark.slow, pytest.mark.servers]

PROGRAM = """
import asyncio, dataclasses, sys
from fencepost import Node, Outbox, SqliteMachine

name, outbox = sys.argv[1], Outbox()

@dataclasses.dataclass
class Credit:
    cents: int

credit = outbox.declare("credit", resource="ledger", payload=Credit)

def apply(db, context, text: str) -> int:
    db.execute("INSERT INTO notes VALUES (?)", [text])
    return db.execute("SELECT count(*) FROM notes").fetchone()[0]

async def main():
    machine = SqliteMachine(f"{name}.db", schema="CREATE TABLE notes (text)", apply=apply)
    async with Node(f"{name}.toml", machine, outbox=outbox) as node:
        while key := (await asyncio.to_thread(sys.stdin.readline)).strip():
            await (await outbox.submit(credit, Credit(1), id=f"submitted-{key}")).result()
            async with node.lead(key):
                assert len(await node.members()) == 3
            print((await node.propose(key, id=key)).result, flush=True)

asyncio.run(main())
"""
CURL = ("curl", "-s", "--noproxy", "*", "--cacert", "tls/ca.crt", "--cert", "tls/admin.crt", "--key", "tls/admin.key")
CREDIT = json.dumps({"resource": "ledger", "effect": "credit", "payload": {"cents": 1}})


class Site(Machines):
    async def set_up(self, program=None):
        await self.boot()
        nodes = ",".join(f"{node}={host}:{PEER_PORT}" for node, host in HOSTS.items())
        (self.folder / "ledger.toml").write_text(LEDGER)
        init = f"cluster init --tls --out . --definitions ledger.toml --nodes {nodes}"
        await self.run("operator", *(program or node_command()), *init.split())
        for node in HOSTS:
            with (self.folder / f"{node}.toml").open("a") as file:
                file.write(STEADY)

    def fencepost(self, line, exits=0):
        return self.run("operator", sys.executable, "-m", "fencepost", *line.split(), exits=exits)

    async def start_node(self, node, *command):
        with (self.folder / f"{node}.log").open("a") as log:
            return await self.start(node, *command, stderr=log)

    async def http(self, node, path, *options):
        """The status and the body of the response; 0 if there is none."""
        url = f"https://{HOSTS[node]}:{HTTP_PORT}{path}"
        output = await self.run("operator", *CURL, "-m60", "-w\n%{http_code}", *options, url, exits=None)
        body, _, status = output.rpartition("\n")
        return int(status), body

    async def ready(self, node):
        async def look():
            return (await self.http(node, "/readyz"))[0] == 200

        await eventually_async(look, within_s=90, what=f"readiness of {node}", interval_s=0.2)

    async def cluster(self, node):
        return json.loads((await self.http(node, "/v1/cluster"))[1])

    async def submit(self, node, key):
        headers = (f"-HIdempotency-Key: {key}", "-HContent-Type: application/json")
        status, body = await self.http(node, "/v1/commands?wait=done", *headers, "-d", CREDIT)
        assert json.loads(body).get("state") == "succeeded", (status, body)

    def effects(self):
        with closing(sqlite3.connect(self.folder / "ledger.db")) as ledger:
            return sorted(key for (key,) in ledger.execute("SELECT operation FROM entries"))


async def test_every_node_takes_writes_behind_the_firewall_before_and_after_a_failover(request, tmp_path):
    if not in_own_network(request):
        return
    keys = []

    async def use(node, when):
        keys.append(key := f"{node}-{when}")
        await site.ready(node)
        programs[node].stdin.write(f"{key}\n".encode())
        answer = await asyncio.wait_for(programs[node].stdout.readline(), 90)
        assert answer == b"%d\n" % len(keys), (tmp_path / f"{node}.log").read_text()
        await site.submit(node, f"http-{key}")
        assert (await site.http(node, "/v1/scopes/job/acquire", "--json", '{"ttl_s": 5, "queue": true}'))[0] < 300
        await site.fencepost(
            f'submit ledger credit {{"cents":1}} --id cli-{key} --endpoints {HOSTS[node]}:{CLIENT_PORT}'
        )

    def start(node):
        return site.start_node(node, sys.executable, "-c", PROGRAM, node)

    async with Site(tmp_path) as site:
        await site.set_up()
        programs = {node: await start(node) for node in HOSTS}
        for node in HOSTS:
            await use(node, "before")
        # Curl's exit code 28 is a timeout: the firewall does drop what one node sends to another's client port.
        await site.run("n1", *CURL, "-m0.3", f"https://{HOSTS['n2']}:{CLIENT_PORT}", exits=28)

        await end(programs[lost := (await site.cluster("n1"))["leader"]])
        for node in HOSTS.keys() - {lost}:
            await use(node, "after")
        programs[lost] = await start(lost)
        await use(lost, "after")

        for node in HOSTS:
            seen = await site.cluster(node)
            assert [(each["node_id"], each.get("error")) for each in seen["nodes"]] == [(each, None) for each in HOSTS]
        await site.fencepost("check health --strict")
        assert site.effects() == sorted(f"{way}-{key}" for way in ("submitted", "http", "cli") for key in keys)
