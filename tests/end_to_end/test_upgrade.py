"""Upgrades from the previous release, installed from git: of a cluster under load, and of a ``Node.single``."""

import asyncio
import json
import os
import re
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pytest

from fencepost import __version__
from fencepost.raft.core.level import FIRST_VERSIONS, FLOOR_LEVEL, SUPPORTED_LEVEL
from fencepost.server.config.cluster_files import client_address
from fencepost.testing.cluster.local import free_peer_addresses, node_command

from ..cli.running import run
from ..deploy.files import tool
from ..processes import start_process, start_process_async
from ..waiting import eventually, eventually_async
from .releases import ALARM, PREVIOUS_VERSION, SNAPSHOTS, as_previous, digests_agree, install, lead
from .support import CAMPAIGNS_FIRST, LEDGER, STEADY, audit, command, on_every_node, unfinished

pytestmark = pytest.mark.endure

CLIENT = """
import asyncio, itertools, os, select, sys
import fencepost

async def submit(client, holder):
    for batch in itertools.count():
        if select.select([sys.stdin], [], [], 0.02)[0]:
            return
        ids = [f"op-{batch}-{n}" for n in range(8)]
        commands = [fencepost.Command(each, "ledger", "credit", each[-1], b'{"cents":1}') for each in ids]
        answers = await asyncio.gather(*map(client.submit, commands))
        assert {answer.state for answer in answers} == {"succeeded"}, answers
        await holder.save(b"%d" % batch)  # Raises if the lease was lost.
        print(*ids, flush=True)

async def main(version, *endpoints):
    assert fencepost.__version__ == version, fencepost.__version__
    credentials = fencepost.Credentials(ca="tls/ca.crt", token=os.environ["TOKEN"])
    async with fencepost.Client(endpoints, timeout_s=120, credentials=credentials) as client:
        async with client.lead("job", ttl_s=60) as holder:
            await submit(client, holder)

asyncio.run(main(*sys.argv[1:]))
"""
SHOP = """
import contextlib, datetime, sqlite3, sys
import fencepost

version, address, tables = sys.argv[1:]
assert fencepost.__version__ == version, fencepost.__version__
outbox = fencepost.Outbox()
outbox.source("app", url="sqlite:///shop.db")
outbox.handlers("payments", guarantee="keyed")

@outbox.effect(resource="payments")
def charge(context: fencepost.EffectContext, order: str) -> None:
    with open("charged", "a") as charged:
        print(order, file=charged)

single = fencepost.Node.single("data", outbox=outbox, address=address, create_tables=tables == "create")
single.start()
for order in map(str.strip, sys.stdin):
    with contextlib.closing(sqlite3.connect("shop.db", timeout=60)) as database, database:
        database.execute("BEGIN IMMEDIATE")
        due = datetime.datetime(2099, 1, 1, tzinfo=datetime.UTC) if order == "scheduled" else None
        charge.enqueue(database, order, id=order, not_before=due)
"""


async def replace(cluster, node, program, *, snapshot_from):
    """Stop ``node``, wait until the leader ``snapshot_from`` has compacted its log, and restart ``node``.

    The node then runs ``program``, and must catch up from a snapshot.
    """
    assert await cluster.stop(node) == {node: 0}
    stopped_at = (await cluster.leader())["last_index"]
    await lead(cluster, snapshot_from)

    async def compacted():
        status = await cluster.leader()
        return status["first_index"] > stopped_at + 1 and status["commit_index"]

    index = await eventually_async(compacted, within_s=60, what="compaction")
    known = len(cluster.log_lines(node))
    cluster.commands[node] = program
    cluster.start(node)
    await cluster.caught_up(index, node, within_s=60)
    await logged(cluster, node, "state restored", after=known)


async def logged(cluster, node, text, after=0):
    await eventually_async(
        lambda: text in str(cluster.log_lines(node)[after:]), within_s=60, what=f"{text!r} in the log of {node}"
    )


async def upgrade(cluster, level, old, new):
    async def refused(reason):
        assert re.search(reason, await command(cluster, "cluster upgrade", 6))

    async def all_have(level):
        await on_every_node(cluster, lambda status: status["feature_level"] == level)

    await command(cluster, f"snapshot save {cluster.folder}/backup")
    await replace(cluster, "n1", new, snapshot_from="n2")
    await all_have(level)
    await lead(cluster, "n1")
    await all_have(FLOOR_LEVEL)
    await refused(f"supports only level {FLOOR_LEVEL}")
    await replace(cluster, "n2", new, snapshot_from="n1")
    await refused(f"n3,? supports only level {FLOOR_LEVEL}")
    await replace(cluster, "n3", new, snapshot_from="n1")
    assert f"feature level {FLOOR_LEVEL} of {SUPPORTED_LEVEL}" in await command(cluster, "status")
    await command(cluster, "check health --strict")

    await replace(cluster, "n1", old, snapshot_from="n2")
    await digests_agree(cluster)
    await lead(cluster, "n1")
    await digests_agree(cluster)
    await replace(cluster, "n2", old, snapshot_from="n1")
    await replace(cluster, "n3", old, snapshot_from="n1")
    await digests_agree(cluster)
    await all_have(FLOOR_LEVEL)
    for node, leader in ("n1", "n2"), ("n2", "n1"), ("n3", "n1"):
        await replace(cluster, node, new, snapshot_from=leader)

    said = await command(cluster, "cluster upgrade")
    assert f"raised the feature level from {FLOOR_LEVEL} to {SUPPORTED_LEVEL}" in said
    await digests_agree(cluster)
    await all_have(SUPPORTED_LEVEL)
    await command(cluster, "check health --strict")
    assert not re.search(ALARM, str([cluster.log_lines(node) for node in cluster.nodes]))
    for line in ("status", "member list", "check ready", "command show op-0-0"):
        await asyncio.to_thread(tool, *old, *line.split(), cwd=cluster.folder)


@pytest.mark.requirement(107, 109, 133)
@pytest.mark.parametrize("level", [FLOOR_LEVEL, FLOOR_LEVEL - 1])
async def test_rolling_upgrade_can_be_reverted_until_the_level_is_raised(make_cluster, tmp_path, level):
    """A level below the floor is that of a cluster that never ran ``cluster upgrade``.

    The client uses TLS and an access token, and holds one lease throughout.
    """
    installed = await asyncio.to_thread(install, tmp_path)
    new = node_command()

    old = as_previous(installed, new)
    cluster = make_cluster(
        command=old,
        commands={"n2": as_previous(installed, node_command(CAMPAIGNS_FIRST))},
        initial_level=level,
        tls=True,
        definitions=STEADY + SNAPSHOTS + LEDGER,
    )
    cluster.start()
    assert (await cluster.all_ready(within_s=60))["feature_level"] == level
    token = json.loads(await command(cluster, "token create shop --role submit --role scope -o json"))["token"]
    client = await start_process_async(
        (sys.executable, "-P", "-c", CLIENT, PREVIOUS_VERSION, *cluster.endpoints.values()),
        cwd=cluster.folder,
        env={**os.environ, "PYTHONPATH": str(installed), "TOKEN": token},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    output = asyncio.create_task(client.stdout.read())
    try:
        await upgrade(cluster, level, old, new)
    except BaseException:
        if client.returncode is None:
            client.kill()
        raise
    finally:
        client.stdin.close()
        acknowledged = (await output).decode().split()
        await client.wait()
    assert client.returncode == 0
    await cluster.caught_up((await cluster.leader())["commit_index"])

    await cluster.stop("n3")
    cluster.prepare("n4")
    cluster.commands |= {"n3": old, "n4": old}
    cluster.start("n3", "n4")
    assert await cluster.exit_code("n3", within_s=60) == 2
    await logged(cluster, "n3", "LEVEL_UNSUPPORTED")
    await logged(cluster, "n4", f"needs fencepost {FIRST_VERSIONS[SUPPORTED_LEVEL]}")

    await cluster.stop()
    found = audit(cluster, acknowledged, voters=("n1", "n2", "n3"))
    assert (found.problems, unfinished(found.machine)) == ([], [])
    assert sorted(row[0] for row in found.entries) == sorted(acknowledged)


def test_single_node_is_upgraded_and_goes_back_until_the_level_is_raised(tmp_path):
    installed, charged, orders = install(tmp_path), tmp_path / "charged", []
    charged.touch()

    def cli(line):
        result = run(*line.split(), "--endpoints", client_address(address))
        assert result.exit_code == 0, result.output
        return result.output

    @contextmanager
    def shop(tables, *, previous=False):
        version = PREVIOUS_VERSION if previous else __version__
        program = [sys.executable, "-P", "-c", SHOP, version, address, tables]
        env = os.environ | ({"PYTHONPATH": str(installed)} if previous else {})
        options = {"cwd": tmp_path, "env": env, "text": True, "stdin": subprocess.PIPE, "log": tmp_path / "log"}
        with start_process(program, **options) as process:
            yield process.stdin
        assert process.returncode == 0, (tmp_path / "log").read_text()

    def order(application, name):
        orders.append(name)
        print(name, file=application, flush=True)
        eventually(lambda: name in charged.read_text().split(), within_s=60, what=f"the charge for {name}")
        cli("check health --strict")

    with ExitStack() as stack:
        address = free_peer_addresses(["n1"], reserved=stack)["n1"]
        with shop("create", previous=True) as application:
            print("scheduled", file=application)
            order(application, "before")
        with shop("keep") as application:
            order(application, "upgraded")
        with shop("keep", previous=True) as application:
            order(application, "back")
        with shop("create") as application:
            order(application, "upgraded-again")
            cli("cluster upgrade")
            order(application, "new-level")
        with shop("keep") as application:
            order(application, "restarted")
            assert "source init" not in cli("status")
            assert json.loads(cli("command show scheduled -o json"))["state"] == "committed"
    assert charged.read_text().split() == orders
    assert not re.search(ALARM, (tmp_path / "log").read_text())
