"""What the page needs from a node, beyond what the command line uses."""

from fencepost.outbox.requests import Wait

from ....world import World


def test_a_deposed_leader_reports_which_attempt_was_refused_under_which_token():
    with World(seed=8) as world:
        leader = world.active_leader()
        token = {"incarnation": "1", "term": str(leader.effects.token.term)}
        leader.resource.hold_before = True
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.until(lambda: leader.resource.held)
        world.isolate(leader.name)
        world.active_leader(other_than=leader.name)
        leader.resource.hold_before = False
        leader.resource.release()
        world.heal()

        def refused():
            return [attempt for event in leader.events.since(0) for attempt in event.get("attempts", ())]

        world.until(refused, what="the refusal")
        assert refused() == [{"id": "a", "attempt": 1, "token": token}]
        assert not leader.effects.measures["ledger"].refused


def test_commands_are_searched_and_paged_newest_first():
    with World(seed=8) as world:
        leader = world.active_leader()
        for name in ("an-order-1", "refund-1", "an-order-2", "an-order-3"):
            world.submit(leader, name, wait=Wait.COMMITTED)
        world.until(lambda: leader.command_counts.submitted == 4)
        query = {"order": "newest", "search": "order", "limit": 2}
        first = world.reply(leader, "command.list", **query)
        second = world.reply(leader, "command.list", **query, after_index=first["next_after"])
        assert [row["id"] for row in first["commands"]] == ["an-order-3", "an-order-2"]
        assert [row["id"] for row in second["commands"]] == ["an-order-1"]
        assert not second["next_after"]
