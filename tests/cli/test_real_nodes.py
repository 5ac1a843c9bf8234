"""Commands whose answers depend on real node processes."""

import json
import sqlite3
import subprocess
from contextlib import AsyncExitStack, closing

import pytest

from fencepost import Command
from fencepost.base.errors import Busy
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.outbox.requests import Wait
from fencepost.testing.cluster.local import node_command

from ..end_to_end.operator_shell import HANDLER, shell
from ..end_to_end.support import FAST, LEDGER, credit, fencepost
from ..processes import started
from ..waiting import eventually_async
from .running import PROGRAM, environment

pytestmark = [pytest.mark.servers, pytest.mark.endure]


async def test_a_leader_that_is_out_of_file_descriptors_is_reported_as_busy(tmp_path):
    command = node_command("import resource; resource.setrlimit(resource.RLIMIT_NOFILE, (128, 128))")
    async with LocalCluster(tmp_path, definitions=LEDGER, command=command) as cluster, AsyncExitStack() as held:
        cluster.start()
        await cluster.all_ready()

        async def fill():
            for number in range(128):
                client = await held.enter_async_context(cluster.client(timeout_s=4))
                await client.submit(credit(f"op-{number}"))

        with pytest.raises(Busy, match="limit of 128 open files"):
            await fill()
        ran = await fencepost("status", cwd=tmp_path)
        assert (ran.code, ran.stdout.count(" follower ")) == (4, 2)
        assert "fencepost explain BUSY" in ran.stderr


async def test_no_command_of_a_cancelled_file_runs_although_its_leader_and_its_client_are_killed(tmp_path):
    async with LocalCluster(tmp_path, definitions=FAST + LEDGER) as cluster, cluster.client() as client:
        cluster.start()
        old = (await cluster.all_ready())["node_id"]
        run = shell(tmp_path)
        await run("resource pause ledger")
        lines = (json.dumps({"id": f"{each:0>256}", "account": "a", "cents": 1}) for each in range(10_000))
        (tmp_path / "wrong.jsonl").write_text("\n".join(lines))
        await run("submit ledger credit --bulk @wrong.jsonl --lane-field account --wait committed")
        await client.submit(
            Command("right", "ledger", "credit", "a", {"account": "a", "cents": 7}), wait=Wait.COMMITTED
        )
        endpoints = ",".join(cluster.endpoints.values())
        cancel = [*PROGRAM, "command", "cancel", "--search", "000", "--yes", "--endpoints", endpoints]

        async def first_cancelled():
            return [each async for each in client.commands(state="cancelled", limit=1)] or None

        with started(cancel, env=environment(), stdout=subprocess.DEVNULL):
            await eventually_async(first_cancelled, within_s=60, what="a cancelled command")
        cluster.kill(old)
        await run("resource resume ledger")
        await run("wait --for command=right:succeeded --timeout 120s")
        assert len([each async for each in client.commands(state="cancelled", limit=None)]) == 10_000
    with closing(sqlite3.connect(tmp_path / "ledger.db")) as ledger:
        assert ledger.execute("SELECT cents FROM entries").fetchall() == [(7,)]


async def test_resolve_selects_commands_that_wait_for_a_retry(tmp_path):
    (tmp_path / "mailer.py").write_text(HANDLER)  # The handler raises, so the attempt's outcome is unknown.
    mail = '[resources.mail]\nkind = "python"\nhandler = "mailer:send"\nguarantee = "keyed"\n'
    mail += 'backoff = "24h"\nbackoff_max = "24h"\n'
    async with (
        LocalCluster(tmp_path, nodes=["n1"], definitions=FAST + mail) as cluster,
        cluster.client() as client,
    ):
        cluster.environment["PYTHONPATH"] += f":{tmp_path}"
        cluster.start()
        run = shell(tmp_path)
        for name in ("first", "second"):
            await client.submit(Command(name, "mail", "send", "lane", b"{}"), wait=Wait.COMMITTED)
        await run("wait --for command=first:retry-wait")
        (tmp_path / "up").mkdir()
        ran = await run("command resolve --state retry-wait --as done --note seen --yes")
        assert "1 matched: 1 resolved" in ran.stdout
        for name in ("first", "second"):
            assert (await client.submit(Command(name, "mail", "send", "lane", b"{}"))).state == "succeeded"
    assert (tmp_path / "up" / "sent").read_text() == "second\n"
