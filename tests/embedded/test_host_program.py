"""What host programs do with a node: other loops, reused machines, handlers that misbehave."""

import asyncio
import sys
import threading
import uuid
from dataclasses import replace

import pytest
from structlog.testing import capture_logs

from fencepost import CommandInvalid, ConfigurationError, Node, Outbox, OutcomeUnknown, Retry

from .support import Add, Counters, calm, counting

pytestmark = pytest.mark.slow


def jobs(handler):
    outbox = Outbox()
    outbox.handlers("jobs", guarantee="keyed", retry=Retry(max_attempts=1))
    return outbox, outbox.effect("run", resource="jobs", payload=int)(handler)


async def test_a_handler_uses_its_node_and_outbox_from_its_own_loop(tmp_path):
    async def handler(context, depth):
        await node.propose(Add("a", 1), id=uuid.UUID(int=depth))
        if depth:
            return await (await outbox.submit(effect, depth - 1, id=uuid.UUID(int=depth))).result()
        entry = await anext(node.entries())
        return [context.operation_id, entry.command.by, await node.read(threading.get_ident)]

    asyncio.get_running_loop().set_debug(True)  # Debug mode raises on calls from the wrong thread.
    outbox, effect = jobs(handler)
    cluster = counting(tmp_path)
    async with Node(cluster.settings_of("n1"), Counters(), outbox=outbox) as node:
        result = await (await outbox.submit(effect, 2)).result()
    assert result == [str(uuid.UUID(int=1)), 1, threading.get_ident()]


async def test_a_call_from_another_loop_passes_through_a_subclass_once(tmp_path):
    class Scaling(Node):
        async def propose(self, command):
            return await super().propose(Add("a", 10 * command.by))

        async def read(self, query):
            return await super().read(lambda: [query()])

    async with Scaling(counting(tmp_path).settings_of("n1"), Counters()) as node:
        await asyncio.to_thread(asyncio.run, node.propose(Add("a", 1)))
        assert (await anext(node.entries())).command.by == 10
        assert await asyncio.to_thread(asyncio.run, node.read(threading.get_ident)) == [threading.get_ident()]


async def test_system_exit_in_a_task_of_a_handler_ends_only_its_command(tmp_path):
    async def leave():
        sys.exit(3)

    async def handler(context, exits):
        return await asyncio.create_task(leave()) if exits else "alive"

    outbox, effect = jobs(handler)
    cluster = counting(tmp_path)
    async with Node(cluster.settings_of("n1"), outbox=outbox):
        with pytest.raises(OutcomeUnknown, match="SystemExit: 3"):
            await (await outbox.submit(effect, 1)).result()
        assert await (await outbox.submit(effect, 0)).result() == "alive"


async def test_a_leader_that_loses_its_quorum_cancels_its_async_handlers(tmp_path):
    entered, cancelled, effects = threading.Event(), threading.Event(), {}

    async def handler(context, payload):
        entered.set()
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    def make():
        outbox, effect = jobs(handler)
        effects[outbox] = effect
        return outbox

    async with calm(tmp_path, 2, outbox=make) as cluster:
        leader = await cluster.leader()
        outbox, raft = cluster.outboxes[leader], cluster.nodes[leader]._started.server.raft
        await outbox.submit(effects[outbox], 0)
        assert await asyncio.to_thread(entered.wait, 20)
        await cluster.stop(await cluster.follower(), hand_over=False)
        raft.options = replace(raft.options, election_timeout=300_000_000)  # The leader notices the loss sooner.
        assert await asyncio.to_thread(cancelled.wait, 20)


async def test_oversized_proposal_fails_alone(tmp_path):
    async with counting(tmp_path) as cluster:
        proposals = [cluster.nodes["n1"].propose(Add(name, 1)) for name in ("a", "x" * (64 << 20), "a")]
        first, large, last = await asyncio.gather(*proposals, return_exceptions=True)
    assert isinstance(large, CommandInvalid)
    assert {first.result, last.result} == {1, 2}


async def test_a_reused_machine_is_reset_and_a_shared_one_refused(tmp_path):
    cluster, machine = counting(tmp_path), Counters()
    for total in (5, 10):
        async with Node(cluster.settings_of("n1"), machine) as node:
            assert (await node.propose(Add("a", 5))).result == total
            with pytest.raises(ConfigurationError, match="belongs to a running node"):
                await Node(cluster.settings_of("n1"), machine).__aenter__()


@pytest.mark.parametrize(
    "stubs",
    [{"snapshot": None}, {"restore": lambda *_: None}, {"snapshot": lambda _: [], "restore": lambda *_: None}],
)
async def test_a_reused_machine_that_cannot_be_reset_is_refused(tmp_path, stubs):
    cluster, machine = counting(tmp_path), type("Unfinished", (Counters,), stubs)()
    async with Node(cluster.settings_of("n1"), machine) as node:
        await node.propose(Add("a", 5))
    with pytest.raises(ConfigurationError, match="cannot be reset"):
        await Node(cluster.settings_of("n1"), machine).__aenter__()


def test_async_apply_is_refused_and_a_missing_snapshot_is_a_warning(tmp_path):
    class AsyncApply(Counters):
        async def apply(self, index, term, command): ...

    class NoSnapshot(Counters):
        snapshot = None

    settings = counting(tmp_path).settings_of("n1")
    with pytest.raises(ConfigurationError, match="apply is missing or async"):
        Node(settings, AsyncApply())
    with capture_logs() as logs:
        Node(settings, Counters())
        Node(settings, NoSnapshot())
    assert [(line["log_level"], line["missing_or_async"]) for line in logs] == [("warning", ["snapshot"])]


def test_only_an_explicit_attempt_limit_ends_retries_before_the_horizon():
    assert Retry().max_attempts == 10
    assert Retry(backoff_s=1).policy().max_attempts is None
    assert Retry(max_attempts=10).policy().max_attempts == 10
