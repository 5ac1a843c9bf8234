"""The order of a lane at a real node's backlog limit."""

import asyncio

import pytest

from fencepost import Command, Wait

from . import world
from .world import CREDIT, batch, ledger, single_node

CENTS = list(range(1, 31))


@pytest.fixture(autouse=True)
def small_backlog(monkeypatch):
    monkeypatch.setattr(world, "CALM", world.CALM.replace("kind =", "max_pending = 8\nkind ="))


@pytest.mark.slow
@pytest.mark.parametrize("wait", ["committed", "done"])
async def test_a_batch_beyond_the_backlog_limit_runs_in_order(tmp_path, wait):
    lines = [CREDIT | {"id": f"k-{n}", "lane": "l", "payload": {"cents": n}} for n in CENTS]
    async with single_node(tmp_path) as http:
        assert all("receipt" in each for each in await batch(http, lines, wait=wait))
        await http.get("v1/commands/k-30?wait=done")
        assert ledger(http) == CENTS


async def test_a_client_beyond_the_backlog_limit_keeps_its_order(tmp_path):
    commands = [Command(f"k-{n}", "ledger", "credit", "l", {"cents": n}) for n in CENTS]
    async with single_node(tmp_path) as http, http.cluster.client() as client:
        answers = await asyncio.gather(*map(client.submit, commands))
        assert {(each.state, each.replayed) for each in answers} == {("succeeded", False)}
        assert ledger(http) == CENTS


async def test_a_submission_waits_for_the_commit_of_its_predecessor_not_for_its_end(tmp_path):
    async with single_node(tmp_path) as http, http.cluster.client() as client:
        await http.post("v1/resources/ledger/pause", json={})
        first = asyncio.ensure_future(client.submit(Command("a", "ledger", "credit", "l", {"cents": 1})))
        await client.status()
        await client.submit(Command("b", "ledger", "credit", "l", {"cents": 2}), wait=Wait.COMMITTED)
        assert not first.done()
        await http.post("v1/resources/ledger/resume", json={})
        assert (await first).state == "succeeded"
