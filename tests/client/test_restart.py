"""Timeouts that start again, and what an answer says about a command that was sent twice."""

import asyncio

import pytest

from fencepost import Client, OutcomeUnknown
from fencepost.client.api import restart_timeouts, watch_unsure_replays
from fencepost.outbox.requests import AnswerStatus

from ..transport.world import FakeNode, command, done, silent
from .submit_helpers import BUSY, UNKNOWN, client_of


class SetClock:
    now_ns = 1

    def monotonic_ns(self):
        return self.now_ns


async def advance(client, clock, seconds):
    """Returns when the client has checked its deadlines, which a probe shows by timing out. The node must be silent."""
    probe = asyncio.ensure_future(client.submit(command("probe"), timeout_s=seconds))
    await client.call("status", {})
    await client.call("status", {})
    clock.now_ns += int(seconds * 10**9)
    with pytest.raises(OutcomeUnknown):
        await probe


async def test_a_restarted_timeout_counts_from_the_restart():
    clock = SetClock()
    async with FakeNode(script=silent) as node, Client([node.address], sweep_s=0.02, clock=clock) as client:
        pending = asyncio.ensure_future(client.submit(command("a"), timeout_s=3))
        await advance(client, clock, 2)
        restart_timeouts(client)
        await advance(client, clock, 2)
        assert not pending.done()
        await advance(client, clock, 1)
        assert isinstance(pending.exception(), OutcomeUnknown)


async def test_a_retry_that_was_dropped_for_lack_of_time_is_sent_after_a_restart():
    clock = SetClock()
    async with FakeNode(script=silent) as node, Client([node.address], sweep_s=0.02, clock=clock) as client:
        node.once = [BUSY]
        pending = asyncio.ensure_future(client.submit(command("a"), timeout_s=3))
        await node.changes.until(lambda: node.frames)
        await advance(client, clock, 2.875)
        node.script = done
        restart_timeouts(client)
        clock.now_ns += 10**8
        async with asyncio.timeout(10):
            assert (await pending).state == "succeeded"


def deposed_after_the_commit(node, connection, request):
    return done(node, connection, request)._replace(status=AnswerStatus.UNKNOWN, state="", code="OUTCOME_UNKNOWN")


def loses_the_outcome(node, connection, request):
    silent(node, connection, request)
    return UNKNOWN(node, connection, request)


@pytest.mark.parametrize(
    ("first_try", "is_known", "replayed", "unsure"),
    [
        (deposed_after_the_commit, False, False, []),
        (deposed_after_the_commit, True, True, []),
        (loses_the_outcome, False, True, ["a"]),
        (BUSY, True, True, []),
    ],
)
async def test_the_first_try_decides_about_a_replay_if_its_answer_tells(first_try, is_known, replayed, unsure):
    async with FakeNode() as node, client_of(node.address) as client:
        told = []
        watch_unsure_replays(client, told.append)
        if is_known:
            node.ledger.execute(command("a"))
        node.once = [first_try]
        assert ((await client.submit(command("a"))).replayed, told) == (replayed, unsure)
