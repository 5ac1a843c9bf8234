"""No message leaves a node before the write that it depends on is durable.

The core says which write a message must wait for. These tests show that the node's loop does wait: they compare every
message with what the sender's disk would hold after a crash.
"""

import pytest

from fencepost.outbox.requests import AnswerStatus, Wait
from fencepost.raft.core.messages import (
    AppendEntriesResponse,
    Message,
    PreVote,
    RequestVote,
    RequestVoteResponse,
)

from ...world import World


class Witness:
    """Wraps the network, and checks the sender's disk before each message is delivered."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._carry = world.carry
        self.seen: dict[type[Message], int] = {}
        world.carry = self.carry

    def carry(self, source: str, to: str, message: Message) -> None:
        disk = self._world.nodes[source].durable()
        saved = disk.hard_state
        term = message.term - 1 if isinstance(message, PreVote) else message.term
        assert term <= saved.term, f"{source} speaks of term {term}, its disk knows {saved}: {message}"
        if isinstance(message, RequestVote) and message.term == saved.term:
            assert saved.voted_for == source, f"{source} campaigns, its disk says {saved}"
        if isinstance(message, RequestVoteResponse) and message.granted and message.term == saved.term:
            assert saved.voted_for == to, f"{source} votes for {to}, its disk says {saved}"
        if isinstance(message, AppendEntriesResponse) and message.success and message.term == saved.term:
            assert message.match_index <= disk.last_index, (
                f"{source} acknowledges {message.match_index}, its disk ends at {disk.last_index}"
            )
        self.seen[type(message)] = self.seen.get(type(message), 0) + 1
        self._carry(source, to, message)


@pytest.mark.slow
@pytest.mark.scenario("S05", "S13")
def test_every_message_depends_only_on_state_that_is_durable_at_its_sender() -> None:
    with World(seed=31) as world:
        witness = Witness(world)
        for round_number in range(4):
            leader = world.active_leader()
            world.done(leader, *[f"{round_number}-{number}" for number in range(20)])
            world.crash(leader.name)
            world.active_leader(other_than=leader.name)
            world.start(leader.name)
        world.settle()
        world.check_equal()
        assert set(witness.seen) >= {PreVote, RequestVote, RequestVoteResponse, AppendEntriesResponse}


@pytest.mark.scenario("S13")
def test_follower_with_stalled_disk_acknowledges_nothing() -> None:
    """One follower is cut off, so the commit depends on the other follower's stalled disk."""
    with World(seed=32) as world:
        Witness(world)
        leader = world.active_leader()
        world.settle()
        slow, away = (node for node in world.up() if node is not leader)
        world.isolate(away.name)
        slow.stall_log()
        (request,) = world.submit(leader, "a", wait=Wait.COMMITTED)
        world.advance(0.1)
        assert request not in world.connection.answers
        slow.resume_log()
        assert world.answer(request).status == AnswerStatus.DONE
