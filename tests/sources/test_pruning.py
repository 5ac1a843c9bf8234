"""Kept rows go after ``keep_rows``, except those of unfinished commands, which a backup of any age then gets back."""

import asyncio
from types import SimpleNamespace

import pytest

from fencepost import CommandState
from fencepost.base.units import SECOND
from fencepost.sources import pruning, sqlite
from fencepost.sources.agreement import exchange

from ..waiting import eventually_async
from .recovering import state
from .reporting import Shop
from .steps import LATER, reaches, take

pytestmark = pytest.mark.slow

KEEP_S = 3


@pytest.fixture
def sim(monkeypatch):
    monkeypatch.setattr(exchange, "PRUNE_S", 1)
    with Shop() as sim:
        sim.database.keep_ns = KEEP_S * SECOND
        sim.order("first")
        sim.work()
        yield sim


def kept(sim):
    return sorted(name for (name,) in sim.database.connection.execute("SELECT operation_id FROM fencepost_kept"))


def endings(sim):
    return [text for (text,) in sim.database.connection.execute("SELECT endings FROM fencepost_endings")]


@pytest.mark.parametrize("batch", [1, 2000])
def test_old_backup_gets_every_unfinished_command_back_and_repeats_none(sim, monkeypatch, batch):
    for module in pruning, sqlite:
        monkeypatch.setattr(module, "PRUNED_AT_ONCE", batch)
    monkeypatch.setattr(sqlite, "KEPT_BEFORE", sqlite.KEPT_BEFORE.replace("LIMIT 2000", f"LIMIT {batch}"))
    saved = sim.save_log()
    sim.doubting.update(("doubtful", "dead"))
    sim.order("scheduled", "cards", lane="", in_s=1000)
    for name in "doubtful", "done", "dead":
        sim.order(name, "mail", lane="")
    sim.work()
    assert sim.call("command.resolve", id="dead", note="no", **{"as": "failed"}).done
    sim.work(4 * KEEP_S)
    assert (kept(sim), state(sim, "dead")) == (["dead", "doubtful", "scheduled"], "dead")
    assert sum('"id":"dead"' in text for text in endings(sim)) <= 2
    sim.restore(saved)
    sim.work(4)
    states = [state(sim, name) for name in ("scheduled", "doubtful", "dead")]
    assert (states, sim.calls) == (["committed", "in-doubt", "dead"], [])


def test_row_goes_once_its_command_has_finished_and_its_ending_after_it(sim):
    sim.order("renew", "cards", in_s=3 * KEEP_S)
    sim.work(2 * KEEP_S)
    assert kept(sim) == ["renew"]
    sim.work(4 * KEEP_S)
    assert (state(sim, "renew"), kept(sim), endings(sim)) == ("succeeded", [], [])


async def test_row_stays_between_the_end_of_its_command_and_the_start_of_its_follow_up():
    class Table:
        pruned = ()

        async def kept_before(self, before, after):
            return [(1, 1, "just-ended"), (1, 2, "long-ended")]

        async def prune_rows(self, rows):
            self.pruned = rows
            return True

    def ended(at_s):
        return SimpleNamespace(state=CommandState.SUCCEEDED, finished_ns=at_s * SECOND, rows=())

    known = {"just-ended": ended(100), "long-ended": ended(1)}
    machine = SimpleNamespace(by_id=known, commands=known, pending={}, dead={}, failed_follow_ups={})
    pruner = pruning.KeptPruner(KEEP_S * SECOND, machine, lambda: 100 * SECOND, asyncio.get_running_loop(), None)
    await pruner.step(table := Table())
    assert table.pruned == [(1, 2)]


def test_ending_of_a_dead_letter_stays_while_it_cannot_be_stored_again(sim, monkeypatch):
    async def locked(table, text, time_ns):
        return False

    sim.doubting.add("dead")
    sim.order("dead", "mail", lane="")
    sim.work()
    assert sim.call("command.resolve", id="dead", note="no", **{"as": "failed"}).done
    sim.work(1)
    monkeypatch.setattr(sqlite.SqliteTable, "keep_endings", locked)
    sim.work(4 * KEEP_S)
    assert any('"id":"dead"' in text for text in endings(sim))


def test_row_stays_for_an_unfinished_follow_up_and_only_that_is_left_to_do_after_a_restore(sim):
    saved = sim.save_log()
    sim.refusing.add("report")
    sim.order("paid", "cards")
    sim.work(4 * KEEP_S)
    assert kept(sim) == ["paid"]
    sim.restore(saved)
    sim.work(4)
    assert (state(sim, "paid"), sim.states("relay"), sim.states("report")) == ("succeeded", ["succeeded"], ["failed"])
    assert sim.calls == []


def test_log_that_is_behind_prunes_nothing(sim):
    saved = sim.save_log()
    sim.order("renew", "cards", in_s=1000)
    sim.work()
    sim.put_log(saved)
    sim.work(4 * KEEP_S)
    assert "renew" in kept(sim)


async def test_real_database_keeps_only_the_unfinished_row(shop, monkeypatch):
    monkeypatch.setattr(exchange, "PRUNE_S", 0.01)
    async with shop.node('keep_rows = "1ms"\n'):
        await take(shop, "scheduled", not_before=LATER)
        await take(shop, "done")
        await reaches(shop, "done", "succeeded")
        query = "SELECT operation_id FROM fencepost_kept UNION ALL SELECT endings FROM fencepost_endings"
        await eventually_async(lambda: shop.execute(query).fetchall() == [("scheduled",)])
