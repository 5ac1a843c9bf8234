"""The findings of a source."""

from dataclasses import fields

import pytest

from fencepost.outbox.dispatch.health import HealthTracker
from fencepost.outbox.health.facts import DispatchFacts, Facts, ResourceFacts
from fencepost.outbox.health.findings import assess
from fencepost.sources import relay
from fencepost.sources.health import FIRST_READ_NS, SourceHealth
from fencepost.sources.postgres import SCHEMA
from fencepost.sources.table import Owner, Survey
from fencepost.sources.window import Pause

from ..waiting import eventually_async
from .recovering import working_shop
from .support import only_postgres

S = 1_000_000_000


def old_rows(first, scheduled=0):
    return Survey(9, 3600, 0, scheduled, None, first, [])


@pytest.mark.parametrize(
    ("survey", "working", "stalled_from_s"),
    [
        pytest.param(lambda second: old_rows(1), False, 1, id="a new leader takes nothing either"),
        pytest.param(lambda second: old_rows(1), True, 6, id="one row stays while others pass"),
        pytest.param(lambda second: None, False, 20, id="the database hangs"),
        pytest.param(old_rows, True, None, id="an old backlog drains"),
        pytest.param(lambda second: old_rows(1, scheduled=1), True, None, id="rows wait behind a scheduled one"),
        pytest.param(lambda second: Survey(0, 0, 0, 0, None, None, []), False, None, id="the table is empty"),
    ],
)
def test_source_is_stalled_only_if_its_rows_do_not_advance(survey, working, stalled_from_s):
    progress = relay.RelayProgress("active")
    health, stalled = SourceHealth("app", progress, 0), []
    for second in range(1, 30):
        progress.survey, progress.reads, progress.relayed = survey(second), second * working, second * working
        facts = Facts(now_ns=second * S, stall_after_ns=20 * S, sources={"app": health.facts(second * S, 20 * S)})
        stalled += [second for each in assess(facts) if each.cause == "stalled"]
    assert stalled == list(range(stalled_from_s or 30, 30))


@pytest.mark.parametrize(("first_ready", "stalled_from_s"), [(7, 21), (None, 30)])
def test_held_rows_are_no_stall_and_hide_none(first_ready, stalled_from_s):
    progress = relay.RelayProgress("active", holding={"mail": Pause(2, "it is full", "mail")})
    health, stalled = SourceHealth("app", progress, 0), []
    for second in range(1, 30):
        progress.survey, progress.reads = old_rows(first_ready), second
        facts = Facts(now_ns=second * S, stall_after_ns=20 * S, sources={"app": health.facts(second * S, 20 * S)})
        stalled += [second for each in assess(facts) if each.cause == "stalled"]
    assert stalled == list(range(stalled_from_s, 30))


def test_old_rows_are_no_stall_while_a_new_leader_makes_its_first_read():
    health = SourceHealth("app", relay.RelayProgress(survey=old_rows(1)), 0)

    def causes(now_ns):
        return [each.cause for each in assess(Facts(now_ns=now_ns, sources={"app": health.facts(now_ns, 600 * S)}))]

    assert causes(FIRST_READ_NS - 1) == ["starting"]
    assert causes(FIRST_READ_NS) == ["stalled", "starting"]


def test_status_shows_the_counts_on_which_its_health_rests():
    with working_shop() as shop:
        node = shop.node("n1")

        def shown():
            status = node.sources.status()["shop"]
            return status.refused, status.health.state

        node.health.findings()
        # The relay's thread can store a new count at any moment, also while a status is being put together.
        node.sources.relay("shop").progress.survey = Survey(1, 1, 1, 0, None, None, [(7, "a", "db", "", "no")])
        assert shown() == (0, "ok")
        node.health.findings()
        assert shown() == (1, "degraded")


def other_table(shop):
    other = shop.connect()
    other.execute(f'CREATE SCHEMA "Sales"; SET search_path = "Sales"; {SCHEMA}')
    shop.stack.callback(other.execute, 'DROP SCHEMA "Sales" CASCADE')
    return other


@only_postgres
async def test_table_in_another_schema_is_unread_only_if_it_has_rows_and_no_reader(shop):
    other, owner = other_table(shop), Owner("c", 1, 5)
    shop.insert(1, created_at="2001-01-01")
    async with shop.table() as table:
        assert await table.unread_tables(owner) == []
        shop.insert(1, on=other, created_at="2001-01-01")
        assert await table.unread_tables(owner) == ['"Sales".fencepost_outbox']
        for claim, unread in ((("other", 1, 1), False), (owner, False), (("c", 1, 4), True)):
            other.execute("DELETE FROM fencepost_source")
            other.execute("INSERT INTO fencepost_source (id, cluster, incarnation, term) VALUES (1, %s, %s, %s)", claim)
            assert bool(await table.unread_tables(owner)) == unread


@only_postgres
async def test_unread_table_is_reported_until_its_rows_are_gone(shop, monkeypatch):
    async def causes_are(*expected):
        return tuple(each.cause for each in (await shop.client.status()).findings) == expected

    monkeypatch.setattr(relay, "UNREAD_SEARCH_S", 0.03)
    shop.insert(1, on=(other := other_table(shop)), created_at="2001-01-01")
    async with shop.node():
        await eventually_async(lambda: causes_are("unread-table"))
        other.execute("DELETE FROM fencepost_outbox")
        await eventually_async(causes_are)


@pytest.mark.parametrize(
    ("moved_s", "interval_s", "excused"), [(0, 0, False), (11, 0, True), (0, 10, True)], ids=["stuck", "ends", "rate"]
)
def test_held_rows_are_excused_only_while_their_resource_ends_commands(moved_s, interval_s, excused):
    progress = relay.RelayProgress("active", holding={"mail": Pause(2, "it is full", "mail")}, survey=old_rows(None))
    health = SourceHealth("app", progress, 0)
    calls = HealthTracker("mail", 0).facts(0)
    quiet = dict.fromkeys((each.name for each in fields(DispatchFacts)), 0)
    quiet |= {"exposures": (), "unusable_effects": (), "unknown_fields": ()}
    busy = DispatchFacts(**quiet | {"calls": calls, "due": 2, "interval_ns": interval_s * S})
    resources = {"mail": ResourceFacts(dispatch=busy, moved_ns=moved_s * S, backlog_used=1)}

    def found(now_s):
        progress.reads += 1
        sources = {"app": health.facts(now_s * S, 20 * S)}
        facts = Facts(now_ns=now_s * S, stall_after_ns=20 * S, resources=resources, sources=sources)
        return [(each.cause, each.severity) for each in assess(facts)]

    assert found(10) == found(29) == [("held-rows", "notice")]
    assert found(30) == [("held-rows", "notice" if excused else "degraded")]


def test_a_count_that_never_finishes_waits_for_a_person():
    health = SourceHealth("app", relay.RelayProgress("active", counting_since_ns=S, survey=old_rows(None)), 0)
    assert [health.facts(at * S, 20 * S).uncounted for at in (20, 21)] == ["", "the count does not finish"]
