"""Admin queries about commands, status and events."""

from typing import Any

import pytest

from fencepost.api.handlers import queries
from fencepost.outbox.requests import Wait

from ..world import ONE, ResourceSpec, SimNode, World

pytestmark = pytest.mark.slow


def test_command_with_unknown_effect_waits_and_says_why() -> None:
    with World(seed=19, voters=ONE) as world:
        leader = world.active_leader()
        world.answer(world.submit(leader, "odd", effect="debit", wait=Wait.COMMITTED)[0])
        world.answer(world.submit(leader, "lost", resource="elsewhere", wait=Wait.COMMITTED)[0])
        world.done(leader, "fine")
        for operation_id, words in (("odd", "no effect 'debit'"), ("lost", "no resource 'elsewhere'")):
            body = _reply(world, world.call(leader, "command.get", id=operation_id))
            assert body["state"] == "committed"
            assert words in body["waiting_reason"]
        assert _reply(world, world.call(leader, "command.get", id="fine"))["waiting_reason"] == ""
        # Commands for a misspelt resource are counted under "undefined".
        assert _reply(world, world.call(leader, "status"))["undefined"] == {"elsewhere": 1}


@pytest.mark.requirement(22, 60, 70, 84, 85)
def test_status_and_events_report_elections_and_activations() -> None:
    with World(seed=20) as world:
        leader = world.active_leader()
        world.done(leader, "a")
        world.settle()
        body = _reply(world, world.call(leader, "status"))
        assert (body["role"], body["leader"], body["confirmed"]) == ("leader", leader.name, True)
        resource = body["resources"]["ledger"]
        assert (resource["activation"], resource["token"]) == ("active", {"incarnation": "1", "term": "1"})
        assert (resource["pending"], resource["in_flight"]) == (0, 0)
        stages = [stage["stage"] for stage in body["last_election"]["stages"]]
        assert stages == ["detect", "elect", "catch-up", "fence", "reconcile", "first-effect"]
        events = _reply(world, world.call(leader, "events"))
        assert [each["holder"] for each in events["activations"]] == [leader.effects.holder]
        after = events["activations"][0]["index"]
        assert _reply(world, world.call(leader, "events", after_index=after))["activations"] == []


def test_slow_queries_are_answered_in_bounded_time() -> None:
    with World(ResourceSpec("one"), ResourceSpec("two"), seed=21) as world:
        leader = world.active_leader()
        request = world.call(leader, "resource.fences")
        world.until(lambda: request in world.connection.replies)
        body = world.connection.replies[request]["resources"]
        assert list(body) == ["one", "two"]
        assert body["one"]["token"] == {"incarnation": "1", "term": "1"}

        async def never() -> Any:
            await leader.effects_thread.create_future()

        leader.resources["two"].fence = never
        world.specs[0].store.down = True
        request = world.call(leader, "resource.fences")
        world.until(lambda: request in world.connection.replies, within_s=15.0)
        body = world.connection.replies[request]["resources"]
        assert "is down" in body["one"]["error"]
        assert "no answer within" in body["two"]["error"]


@pytest.mark.parametrize(
    ("method", "parameters", "code"),
    [
        ("no.such", {}, "NOT_FOUND"),
        ("command.get", {}, "COMMAND_INVALID"),
        ("command.get", {"id": ["a"]}, "COMMAND_INVALID"),
        ("command.get", {"id": "a", "consistency": "strong"}, "COMMAND_INVALID"),
        ("command.get", {"id": "a", "consistency": ["stale"]}, "COMMAND_INVALID"),
        ("command.list", {"state": "odd"}, "COMMAND_INVALID"),
        ("command.list", {"state": ["odd"]}, "COMMAND_INVALID"),
        ("command.list", {"limit": "many"}, "COMMAND_INVALID"),
        ("command.list", {"limit": float("inf")}, "COMMAND_INVALID"),
        ("command.list", {"after_index": {}}, "COMMAND_INVALID"),
        ("command.list", {"state": "", "consistency": "", "lane": None, "limit": "5", "later": 1}, None),
        ("events", {"after_index": float("nan")}, "COMMAND_INVALID"),
        ("events", {"after_index": [1]}, "COMMAND_INVALID"),
    ],
)
def test_bad_parameters_are_the_callers_error(method: str, parameters: dict[str, Any], code: str | None) -> None:
    with World(seed=22) as world:
        leader = world.active_leader()
        request = world.call(leader, method, **parameters)
        world.advance(0.01)
        if code is None:
            assert request in world.connection.replies
        else:
            assert world.connection.errors[request].code == code
        assert not leader.loop.failed.done()


def test_commands_are_listed_page_by_page_in_log_order(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queries, "LIST_SCAN_MAX", 5)
    with World(ResourceSpec("one"), ResourceSpec("two"), seed=25) as world:
        leader = world.active_leader()
        for number in range(25):
            world.done(leader, f"op{number}", resource=("one", "two")[number % 2])
        cases: list[tuple[dict[str, Any], range]] = [
            ({}, range(25)),
            ({"resource": "two"}, range(1, 25, 2)),
            ({"effect": "other"}, range(0)),
        ]
        for filters, expected in cases:
            found: list[str] = []
            after = pages = 0
            while pages == 0 or after:
                page = world.reply(leader, "command.list", limit=5, after_index=after, **filters)
                assert len(page["commands"]) <= 5
                found += [each["id"] for each in page["commands"]]
                after, pages = page["next_after"], pages + 1
            assert found == [f"op{number}" for number in expected]
            assert pages >= 4
        assert world.reply(leader, "command.list", state="dead")["commands"] == []


@pytest.mark.scenario("S29", "S30")
def test_only_an_up_to_date_node_answers_not_found() -> None:
    """After "not found", a client resubmits under a new id. A node that may be stale must not give that answer."""
    with World(seed=24) as world:

        def code(node: SimNode, operation_id: str, **parameters: Any) -> str:
            request = world.call(node, "command.get", id=operation_id, **parameters)
            world.until(lambda: request in world.connection.errors)
            return world.connection.errors[request].code

        old = world.active_leader()
        follower = next(node for node in world.up() if node is not old)
        assert code(old, "never") == code(follower, "never") == "NOT_FOUND"
        assert code(old, "never", consistency="stale") == "NOT_FOUND", "its lease says that it knows"
        assert code(follower, "never", consistency="stale") == "NOT_LEADER"
        world.isolate(old.name)
        new = world.active_leader(other_than=old.name)
        world.done(new, "a")
        assert code(old, "a") == code(old, "a", consistency="stale") == "NOT_LEADER"
        # A newly elected leader has not yet applied everything that its predecessor committed.
        world.heal()
        world.settle()
        world.crash(new.name)
        world.until(lambda: any(node.leads for node in world.up()))
        elected = next(node for node in world.up() if node.leads)
        assert elected.applier.last_applied < elected.raft.term_start_index
        elected.service.call(world.connection, 10_000, "command.get", {"id": "never", "consistency": "stale"})
        assert world.connection.errors[10_000].code == "NOT_LEADER"
        elected.service.call(world.connection, 10_001, "command.get", {"id": "never"})
        world.advance(0.0005)
        assert 10_001 not in world.connection.errors, "answered before the barrier"
        world.active_leader()
        assert world.connection.errors[10_001].code == code(elected, "never") == "NOT_FOUND"


def test_query_that_raises_does_not_crash_the_node() -> None:
    with World(seed=23) as world:
        leader = world.active_leader()

        def broken(*_: Any) -> Any:
            raise KeyError("bug")

        handlers = leader.router.handlers
        for method in ("status", "log.entries"):
            handlers[method] = (handlers[method][0], broken)
            request = world.call(leader, method)
            world.advance(0.01)
            assert world.connection.errors[request].code == "INTERNAL"
        assert [line["method"] for line in world.logged("query_raised")] == ["status", "log.entries"]
        world.done(leader, "a")


def _reply(world: World, request: int) -> Any:
    world.until(lambda: request in world.connection.replies or request in world.connection.errors)
    return world.connection.replies[request]


def test_leaderless_node_reports_the_last_leader_and_contact() -> None:
    with World(seed=31) as world:
        leader = world.active_leader()
        one, other = [node for node in world.up() if node is not leader]
        assert status_of(world, one)["last_leader"] is None
        world.crash(leader.name)
        world.crash(other.name)
        world.advance(10.0)
        last = status_of(world, one)["last_leader"]
        assert last["node"] == leader.name
        assert 9.0 < last["heard_s_ago"] < 11.0


def status_of(world: World, node: SimNode) -> dict[str, Any]:
    request = world.call(node, "status")
    world.advance(0.01)
    body: dict[str, Any] = world.connection.replies[request]
    return body
