"""A restore with keep_rows executes nothing that had failed for good or was cancelled, and everything else."""

import asyncio
import shutil
import sqlite3
import time
from contextlib import asynccontextmanager, closing, suppress
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from fencepost import Command, Permanent, Retry, Retryable, Wait
from fencepost.base.errors import FencepostError, NotFound, StaleLeader
from fencepost.sources import coordinator, ending_rows, endings
from fencepost.sources.agreement import exchange
from fencepost.sources.ending_rows import decode
from fencepost.sources.endings import EndingKeeper
from fencepost.sources.table import Owner, TableChanged

from ..cli.running import run
from ..servers.postgres import login_role
from ..waiting import eventually_async
from .releasing import release_at_start
from .support import Shop, only_postgres, only_sqlite

pytestmark = pytest.mark.slow

KEEP_ROWS = "0s"
"""The nodes of this file keep rows only if they are given ``KEEP``."""

KEEP = 'keep_rows = "7d"\n'
LATER = "2099-01-01 00:00:00+00:00"


class Bank:
    """A resource that, until the restore, refuses the ids that start with "fail", and is down for those with "dead"."""

    def __init__(self, shop):
        self.shop, self.guarantee, self.restored = shop, "keyed", False
        self.calls, self.reports, self.may_answer = [], [], True

    def define(self, outbox):
        outbox.handlers("bank", guarantee=self.guarantee, allow_duplicates=self.guarantee == "naked")

        @outbox.effect("report", resource="cards", payload=Any)
        async def report(context, payload) -> None:
            self.reports.append((payload["command_id"], payload["state"]))

        @outbox.effect("charge", resource="bank", payload=Any, retry=Retry(max_attempts=1), on_end=report)
        async def charge(context, payload) -> None:
            self.calls.append(name := context.operation_id)
            await eventually_async(lambda: self.may_answer)
            if name.startswith(("fail", "dead")) and not self.restored:
                raise Permanent("no funds: 5 €") if name.startswith("fail") else Retryable("down")

    @asynccontextmanager
    async def node(self, more=KEEP):
        async with self.shop.node(more, define=self.define) as node:
            await eventually_async(lambda: node._started.server.effects.acting)
            yield

    async def call(self, method, name, **more):
        key = "name" if method.startswith("resource") else "id"
        return await self.shop.client.call(method, {key: name, **more})

    async def take(self, *names, shop=None, **columns):
        shop = shop or self.shop
        for name in names:
            shop.insert(0, operation_id=name, **{"lane": "", "resource": "bank", **columns})
        await eventually_async(lambda: not shop.errors(), what=f"the deletion of {names}")

    async def reach(self, **states):
        for name, state in states.items():

            async def look(name=name, state=state):
                with suppress(NotFound):
                    return str((await self.shop.client.get(name)).state) == state

            await eventually_async(look, what=f"{name} {state}")

    async def back_up(self):
        words = "snapshot", "save", str(self.shop.folder / "backup"), "--endpoints", self.shop.endpoint
        assert (await asyncio.to_thread(run, *words)).exit_code == 0

    async def restore(self, *options, unchecked=()):
        shutil.rmtree(folder := self.shop.folder / "n1")
        words = "snapshot", "restore", str(self.shop.folder / "backup"), str(folder), "--node", "n1", *options
        assert (await asyncio.to_thread(run, *words)).exit_code == 0
        self.restored, self.calls, self.reports = True, [], []
        release_at_start(self.shop, unchecked)

    def kept(self):
        rows = self.shop.execute("SELECT endings FROM fencepost_endings ORDER BY serial").fetchall()
        return {each.id: each.state for (text,) in rows for each in decode(text, plain=False)}

    async def findings(self):
        return (await self.shop.client.status()).findings


@pytest.fixture
def bank(shop, monkeypatch):
    monkeypatch.setattr(coordinator, "LAST_STAMP_S", 30)
    return Bank(shop)


def after(**duration):
    return (datetime.now(UTC) + timedelta(**duration)).isoformat()


def set_clock(monkeypatch, hours):
    monkeypatch.setattr(time, "time_ns", lambda: int((time.time() + hours * 3600) * 1e9))


@pytest.mark.parametrize("guarantee", ["keyed", "naked"])
@pytest.mark.parametrize("in_backup", [False, True])
async def test_commands_get_their_endings_back_and_the_others_run(bank, guarantee, in_backup):
    bank.guarantee = guarantee
    ended = {"fail": "failed", "dead": "dead", "dead_discarded": "failed", "dead_done": "succeeded"}
    ended |= {"unwanted": "cancelled", "fail_unwanted": "failed"}
    async with bank.node():
        await bank.call("resource.pause", "bank")
        if not in_backup:
            await bank.back_up()
        await bank.take(*ended, "fail_redriven")
        if in_backup:
            await bank.back_up()
        await bank.call("command.cancel", "unwanted")
        await bank.call("resource.resume", "bank")
        await bank.reach(**{name: "dead" for name in ended if name.startswith("dead")})
        await bank.reach(fail="failed", fail_unwanted="failed", fail_redriven="failed")
        await eventually_async(lambda: len(bank.kept()) == 7)
        await bank.call("resource.pause", "bank")
        await bank.take("waiting")
        await bank.call("command.discard", "dead_discarded")
        await bank.call("command.resolve", "dead_done", note="paid by hand", **{"as": "done"})
        with pytest.raises(FencepostError, match="the request is kept"):
            await bank.call("command.cancel", "fail_unwanted")
        await bank.call("command.redrive", "fail_redriven")
    for incarnation in "23":
        await bank.restore("--incarnation", incarnation)
        async with bank.node():
            await bank.call("resource.resume", "bank")
            others = dict.fromkeys(("fail_redriven", "waiting"), "succeeded" if guarantee == "keyed" else "in-doubt")
            await bank.reach(**ended, **others)
            await bank.shop.status(state="active")
            assert sorted(bank.calls) == (list(others) if (guarantee, incarnation) == ("keyed", "2") else [])
            assert "no funds: 5 €" in (await bank.shop.client.get("fail")).error
            assert not [each for each in await bank.findings() if each.cause == "disagreement"]
            with pytest.raises(FencepostError, match="its cancellation was requested"):
                await bank.call("command.redrive", "fail_unwanted", unless_cancelled=True)
            for name in ("fail", "dead"):
                with pytest.raises(FencepostError, match="not-applied"):
                    await bank.call("command.redrive", name)


async def test_one_entry_that_cancels_many_failed_commands_is_kept_for_each(bank):
    names = ["fail_1", "fail_2"]
    async with bank.node():
        await bank.back_up()
        await bank.take(*names)
        await bank.reach(**dict.fromkeys(names, "failed"))
        await eventually_async(lambda: len(bank.kept()) == 2)
        await bank.shop.client.call("command.cancel_many", {"ids": names})
    await bank.restore("--incarnation", "2")
    async with bank.node():
        await bank.reach(**dict.fromkeys(names, "failed"))
        await bank.shop.status(state="active")
        for name in names:
            assert (await bank.shop.client.get(name)).cancel_asked_ns


async def test_failure_is_kept_for_commands_that_were_running_in_the_backup_or_are_overdue(bank, monkeypatch):
    async with bank.node():
        bank.may_answer = False
        await bank.shop.client.submit(Command("fail_running", "bank", "charge", "a", b"1"), wait=Wait.COMMITTED)
        await bank.reach(fail_running="dispatched")
        await bank.take("fail_overdue", lane="a", deadline=after(minutes=9))
        await bank.back_up()
        bank.may_answer = True
        await bank.take("fail_kept", lane="a", deadline=after(minutes=9))
        await bank.take("behind", lane="a")
        await eventually_async(lambda: len(bank.reports) == 4)
    await bank.restore()
    set_clock(monkeypatch, 0.2)
    async with bank.node():
        await bank.reach(fail_running="failed", fail_overdue="failed", fail_kept="failed", behind="succeeded")
        await bank.take("next")
        await eventually_async(lambda: ("next", "succeeded") in bank.reports)
    assert (bank.calls, bank.reports) == (["next"], [("next", "succeeded")])


@pytest.mark.parametrize("more", ["", KEEP], ids=["without keep_rows", "with keep_rows"])
async def test_naked_row_that_was_executed_but_not_deleted_is_in_doubt_and_later_rows_run(bank, monkeypatch, more):
    async def never_delete(self, table, done, *others):
        if not done:
            return await settle(self, table, done, *others)
        undeleted.extend(row.operation_id for row in done)
        await asyncio.Event().wait()

    bank.guarantee, settle, undeleted = "naked", exchange.Exchange.settle, []
    async with bank.node(more):
        await bank.take("first")
        await bank.reach(first="succeeded")
        await bank.back_up()
        with monkeypatch.context() as stuck:
            stuck.setattr(exchange.Exchange, "settle", never_delete)
            bank.shop.insert(0, operation_id="sent", lane="", resource="bank")
            await bank.reach(sent="succeeded")
            # The command can end before the relay gets as far as the deletion.
            assert await eventually_async(lambda: undeleted) == ["sent"]
        monkeypatch.setattr(coordinator, "LAST_STAMP_S", 0)
    bank.shop.insert(0, operation_id="later", lane="", resource="bank")
    await bank.restore()
    async with bank.node(more):
        await bank.reach(sent="in-doubt", later="succeeded")
        await eventually_async(lambda: not bank.shop.errors(), what="the deletion of both rows")
    assert bank.calls == ["later"]


@pytest.mark.parametrize("more", ["", KEEP], ids=["without keep_rows", "with keep_rows"])
async def test_naked_row_that_was_read_but_not_taken_runs_after_a_restore(bank, more):
    bank.guarantee = "naked"
    async with bank.node(more):
        await bank.take("first")
        await bank.reach(first="succeeded")
        bank.shop.execute("BEGIN")
        bank.shop.insert(0, operation_id="refused", resource="bank", effect="unknown")
        bank.shop.insert(0, operation_id="behind", resource="bank")
        bank.shop.execute("COMMIT")
        await eventually_async(lambda: any(bank.shop.errors()))
        await bank.back_up()
    bank.shop.execute("UPDATE fencepost_outbox SET effect = 'charge', error = NULL")
    await bank.restore()
    async with bank.node(more):
        await bank.reach(refused="succeeded", behind="succeeded")
    assert bank.calls == ["refused", "behind"]


async def test_request_to_cancel_a_running_command_puts_it_in_doubt(bank, monkeypatch):
    async with bank.node():
        await bank.back_up()
        bank.may_answer = False
        await bank.take("running")
        await bank.reach(running="dispatched")
        await bank.call("command.cancel", "running")
        await eventually_async(bank.kept)
        monkeypatch.setattr(EndingKeeper, "applied", lambda *_: False)
        bank.may_answer = True
    await bank.restore()
    async with bank.node():
        await bank.reach(running="in-doubt")
    assert not bank.calls


@pytest.mark.parametrize("restarts", [False, True])
async def test_endings_of_an_outage_are_found_again_even_in_the_archive(bank, monkeypatch, restarts):
    async def locked(*_):
        return False

    monkeypatch.setattr(endings, "UNWRITTEN_MAX", 2)
    monkeypatch.setattr(ending_rows, "ROW_CHARACTERS", 300)
    monkeypatch.setattr(coordinator, "LAST_STAMP_S", 0.1)
    expected = {f"fail{number}": "failed" for number in range(20)} | {"dead": "dead"}
    with monkeypatch.context() as outage:
        async with bank.node(), bank.shop.table() as table:
            await bank.take("dead_redriven")
            await eventually_async(bank.kept)
            outage.setattr(type(table), "keep_endings", locked)
            bank.restored = True
            await bank.call("command.redrive", "dead_redriven")
            await bank.reach(dead_redriven="succeeded")
            bank.restored = False
            for name in expected:
                await bank.shop.client.submit(Command(name, "bank", "charge", "", b"1"), wait=Wait.COMMITTED)
                await bank.reach(**{name: expected[name]})
            expected["dead_redriven"] = "succeeded"
            if not restarts:
                outage.undo()
                await eventually_async(lambda: bank.kept() == expected)
    async with bank.node():
        await eventually_async(lambda: bank.kept() == expected)


async def test_endings_are_no_kept_rows_and_are_pruned_by_age(shop):
    async with shop.table() as table, shop.table() as successor:
        await table.claim(Owner("c", 1, 1), ())
        for text, time_ns in (("a", 100), ("b", 100), ("c", 50), ("d", 300)):
            assert await table.keep_endings(text, time_ns)
        assert [tuple(each) for each in await table.endings(101)] == [(102, "b"), (103, "c"), (301, "d")]
        assert not shop.execute("SELECT 1 FROM fencepost_kept").fetchall()
        assert not await table.prune_endings(200)
        await successor.claim(Owner("c", 1, 2), ())
        with pytest.raises((StaleLeader, TableChanged)):
            await table.keep_endings("deposed", 400)
        assert [text for _, text in await table.endings(0)] == ["d"]


async def check_only_rows_are_kept_until(bank, remedy, repair):
    async def notices():
        return [each for each in await bank.findings() if each.cause == "missing-migration"]

    async def is_noticed():
        return not await notices()

    shop = bank.shop
    async with bank.node(""):
        await shop.status(state="active")
        assert not await notices()
    shop.execute("INSERT INTO fencepost_kept (serial, id, operation_id) VALUES (1, 0, 'expired')")
    async with bank.node():
        await bank.back_up()
        await bank.take("unwanted", not_before=LATER)
        await bank.call("command.cancel", "unwanted")
        await bank.take("kept")
        await bank.reach(kept="succeeded")
        assert sorted(shop.execute("SELECT operation_id FROM fencepost_kept")) == [("kept",), ("unwanted",)]
        [notice] = await notices()
        assert (notice.severity, remedy in notice.remedy) == ("degraded", True)
        assert (
            await asyncio.to_thread(run, "check", "health", "--strict", "--endpoints", shop.endpoint)
        ).exit_code == 8
    await bank.restore()
    async with bank.node():
        await bank.reach(kept="succeeded", unwanted="committed")
        await repair()
        await eventually_async(is_noticed)
        await bank.call("command.cancel", "unwanted")
        await eventually_async(lambda: bank.kept() == {"unwanted": "cancelled"})


async def test_tables_of_0_5_keep_rows_and_their_migration_is_named_and_noticed(bank, monkeypatch):
    monkeypatch.setattr(exchange, "PRUNE_S", 0.05)
    bank.shop.execute("DROP TABLE fencepost_endings")
    async with bank.shop.table() as table:
        await check_only_rows_are_kept_until(bank, "source init shop", table.create)


@only_postgres
async def test_grants_of_0_5_keep_rows_and_the_new_grant_is_named_and_noticed(shop, bank, postgres, monkeypatch):
    async def grant():
        shop.execute("GRANT SELECT, INSERT, DELETE ON fencepost_endings TO web")

    monkeypatch.setattr(exchange, "PRUNE_S", 0.05)
    with login_role(postgres, "web") as shop.url:
        shop.execute("GRANT ALL ON fencepost_outbox, fencepost_source, fencepost_kept TO web")
        await check_only_rows_are_kept_until(bank, "GRANT", grant)


@pytest.mark.parametrize("keeps", [True, False])
async def test_cancellation_waits_for_a_command_that_a_slower_source_has_kept(bank, tmp_path, keeps):
    (tmp_path / "slow").mkdir()
    slow = Shop(tmp_path / "slow")
    bank.shop.stack.enter_context(slow.stack)
    async with slow.table() as table:
        await table.create()
    both = f'{KEEP * keeps}[sources.slow]\npoll = "10ms"\n{slow.keys}{KEEP}'
    cancellation = {"resource": "", "effect": "cancel", "lane": ""}
    async with bank.node(both):
        await bank.take("first")
        await bank.back_up()
        await bank.take(*["renewal"] * keeps, **cancellation)  # It precedes the command, and so does not concern it.
        await bank.take("before", "meanwhile", "renewal", shop=slow, not_before=LATER)
        await bank.take(*["before"] * keeps, **cancellation)
    bank.shop.insert(0, operation_id="meanwhile", **cancellation)
    for each in (bank.shop, slow):
        each.execute("DROP TABLE fencepost_endings")  # Version 0.5.0 kept no endings.
    slow.execute("ALTER TABLE fencepost_outbox RENAME TO away")
    await bank.restore(unchecked=["slow"])

    async def waits():
        return any("the rows that source 'slow' has kept" in each.message for each in await bank.findings())

    async with bank.node(both):
        await eventually_async(waits)
        slow.execute("ALTER TABLE away RENAME TO fencepost_outbox")
        await bank.reach(meanwhile="cancelled", before="cancelled" if keeps else "committed", renewal="committed")


@only_sqlite
async def test_command_that_was_cancelled_with_its_lost_row_gets_no_follow_up(bank):
    shop = bank.shop
    async with bank.node():
        await bank.take("first")
        await eventually_async(lambda: bank.reports)
    shop.connection.backup(older := shop.stack.enter_context(closing(sqlite3.connect(":memory:"))))
    async with bank.node():
        await bank.take("lost", not_before=LATER)
        await bank.back_up()
    older.backup(shop.connection)
    async with bank.node():
        await shop.status(state="active")
        words = "cluster", "accept", "shop", "--cancel", "--note", "gone", "--endpoints", shop.endpoint
        assert (await asyncio.to_thread(run, *words)).exit_code == 0
    await bank.restore()
    async with bank.node():
        await bank.reach(lost="cancelled")
        await bank.take("next")
        assert await eventually_async(lambda: bank.reports) == [("next", "succeeded")]


@only_sqlite
@pytest.mark.parametrize(("guarantee", "keeps"), [("naked", True), ("naked", False), ("keyed", True)])
async def test_restore_under_a_late_clock_uses_the_time_of_the_stamp(bank, monkeypatch, guarantee, keeps):
    bank.guarantee, names = guarantee, ["in_backup", "kept"][: 1 + keeps]
    async with bank.node(KEEP * keeps):
        await bank.take("in_backup", not_before=after(hours=1))
        await bank.take("later", not_before=LATER)
        await bank.back_up()
        await bank.take(*names[1:], not_before=after(hours=1))
    set_clock(monkeypatch, 100)
    async with bank.node(KEEP * keeps):
        await bank.reach(**dict.fromkeys(names, "succeeded"))
    set_clock(monkeypatch, 0)
    bank.shop.execute("DELETE FROM fencepost_endings")  # As if the successes had not been copied yet.
    await bank.restore()
    async with bank.node(KEEP * keeps):
        await bank.reach(**dict.fromkeys(names, "in-doubt"), later="committed")
        assert not [each for each in await bank.findings() if each.cause == "clock"]


@only_sqlite
async def test_a_busy_source_gathers_successes_but_keeps_a_failure_at_once(bank, monkeypatch):
    def stored():
        rows = bank.shop.execute("SELECT endings FROM fencepost_endings").fetchall()
        return {each.id for (text,) in rows for each in decode(text, plain=True)}

    async def run_with_report(name):
        await bank.shop.client.submit(Command(name, "bank", "charge", "", 1), wait=Wait.COMMITTED)
        await eventually_async(lambda: name in dict(bank.reports))

    monkeypatch.setattr(endings, "BUSY_ENDINGS", 1)
    monkeypatch.setattr(endings, "PAUSE_S", 0)
    monkeypatch.setattr(endings, "SUCCESS_PAUSE_S", 3600)
    monkeypatch.setattr(exchange, "REFRESH_S", 3600)
    async with bank.node():
        await run_with_report("first")
        await eventually_async(lambda: "first" in stored())
        for name in ("second", "third", "fourth"):
            await run_with_report(name)
        assert "third" not in stored()
        await run_with_report("fail")
        await eventually_async(lambda: "fail" in bank.kept() and "third" in stored())
