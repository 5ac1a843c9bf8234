"""The log and the database notice when the other has gone back in time, and stay quiet otherwise."""

import asyncio
import re
import shlex
import shutil
from contextlib import suppress
from datetime import UTC, datetime, timedelta

import pytest

from fencepost import Command, Wait
from fencepost.api.handlers.levels import FeatureLevels
from fencepost.base.errors import Busy, ConfigurationError, OutcomeUnknown, ResourceUnavailable
from fencepost.outbox.dispatch import pruning
from fencepost.outbox.state import retention
from fencepost.raft.core.events import Role
from fencepost.raft.node.apply.cluster import level_entry
from fencepost.sources import coordinator
from fencepost.sources.agreement import exchange, gate
from fencepost.sources.agreement.events import LogState, SourceRead
from fencepost.sources.agreement.exchange import Exchange
from fencepost.sources.agreement.step import refusal
from fencepost.sources.restoration import Restoration
from fencepost.sources.sqlite import SqliteTable
from fencepost.sources.table import STAMP_TYPES, Owner, SourceState, Stamp
from fencepost.storage.disk import RealDisk

from ..cli.running import run
from ..storage.unheld import as_if_never_held
from ..waiting import eventually_async
from .releasing import release_at_start
from .steps import KEEP, LATER, back_up, cancel, cli, reaches, take
from .support import BOOKS, Shop, only_postgres, only_sqlite

pytestmark = pytest.mark.slow

KEEP_ROWS = "0s"
"""The nodes of this file keep rows only if they are given ``KEEP``."""


async def disagreements(shop):
    return [each for each in (await shop.client.status()).findings if each.cause == "disagreement"]


def halts(found):
    return found.severity == "failing"


async def finding(shop):
    [found] = await eventually_async(lambda: disagreements(shop), what="a disagreement")
    checked = await cli(shop, "check", "health")
    assert (checked.exit_code, "cluster accept" in checked.stdout + checked.stderr) == (8, True)
    return found


async def agrees(shop):
    await shop.status(state="active")
    return not await disagreements(shop)


async def accept(shop, *name):
    assert (await cli(shop, "cluster", "accept", *name, "--note", "known")).stdout.startswith("accepted: ")


def swap(shop, away, back=None):
    (shop.folder / "n1").rename(shop.folder / away)
    if back:
        (shop.folder / back).rename(shop.folder / "n1")


async def restore(shop, unchecked=()):
    shutil.rmtree(shop.folder / "n1")
    words = "snapshot", "restore", str(shop.folder / "backup"), str(shop.folder / "n1"), "--node", "n1"
    assert (await asyncio.to_thread(run, *words)).exit_code == 0
    release_at_start(shop, unchecked)


def put_back(shop, table):
    for statement in ("BEGIN", "DELETE FROM fencepost_source", f"INSERT INTO fencepost_source SELECT * FROM {table}"):
        shop.execute(statement)
    shop.execute("COMMIT")


def as_in_0_4(shop):
    shop.execute("DROP TABLE fencepost_kept")
    shop.execute("DROP TABLE fencepost_endings")
    for name in STAMP_TYPES:
        shop.execute(f"ALTER TABLE fencepost_source DROP COLUMN {name}")


async def test_empty_log_halts_until_the_right_one_is_back_or_the_loss_is_accepted(shop):
    async with shop.node():
        for name in "abc":
            await take(shop, name, not_before=LATER)
    swap(shop, "right")
    shop.insert(1)
    for _ in range(2):
        async with shop.node():
            found = await finding(shop)
            assert halts(found)
            assert "another log, which had 3 unfinished commands" in found.message
            assert found.remedy.startswith("start the node on its latest data directory")
            await shop.status(state="unavailable")  # The relay has then given up, and is not merely late.
    assert (shop.errors(), shop.charged) == ([None], [])
    swap(shop, "empty", "right")
    async with shop.node():
        await eventually_async(lambda: shop.charged == [1] and not shop.errors())
        assert await agrees(shop)
    swap(shop, "right", "empty")
    shop.execute("UPDATE fencepost_source SET term = 50")
    async with shop.node():
        await shop.status(state="unavailable")
        assert (await cli(shop, "cluster", "accept", "shpo")).exit_code == 7
        await accept(shop, "shop")
        await take(shop, "d")
        await reaches(shop, "d", "succeeded")
        assert await agrees(shop)
        assert "known" in (await cli(shop, "log", "tail", "-n", 100)).stdout


@only_sqlite
async def test_halted_log_acknowledges_no_command_that_the_right_one_would_lack(shop):
    command = Command("direct", "cards", "charge", "", b"1")

    async def submit():
        with suppress(OutcomeUnknown):  # The timeout may fall between a try and its refusal.
            return await shop.client.submit(command, wait=Wait.COMMITTED, timeout_s=1)

    async with shop.node():
        await take(shop, "a", not_before=LATER)
    swap(shop, "right")
    async with shop.node():
        await finding(shop)
        with pytest.raises(Busy, match="another log"):
            await eventually_async(submit)
        await accept(shop)
        assert not (await shop.client.submit(command)).replayed


async def test_empty_log_goes_on_if_nothing_was_unfinished_and_the_finding_lasts(shop, monkeypatch):
    monkeypatch.setattr(coordinator, "LAST_STAMP_S", 30)
    async with shop.node():
        shop.then = lambda _: eventually_async(lambda: not shop.errors())  # The deletion records it as unfinished.
        await take(shop, "a")
        await eventually_async(lambda: shop.charged)  # A stop starts no command.
    swap(shop, "right")
    for name in "bc":
        async with shop.node():
            await take(shop, name)
            await reaches(shop, name, "succeeded")
            assert not halts(await finding(shop))


async def test_older_copy_dispatches_nothing_even_if_the_source_then_fails(shop):
    async def is_blocked():
        return "could repeat 1 commands" in (await shop.client.status()).resources["cards"].last_error

    async with shop.node():
        await eventually_async(lambda: agrees(shop))
        await shop.client.pause("cards")
        await take(shop, "disputed")
    shutil.copytree(shop.folder / "n1", shop.folder / "copy")
    async with shop.node():
        await cancel(shop, "disputed")
    swap(shop, "right", "copy")
    async with shop.node():
        found = await finding(shop)
        assert "lacks 1 of its rows or cancellations, and could repeat 1 commands" in found.message
        assert f"recover --unsafe --data-dir {shop.folder / 'n1'} --incarnation 2" in found.remedy
        await shop.client.resume("cards")
    shop.execute("ALTER TABLE fencepost_source RENAME TO hidden")
    async with shop.node():
        await shop.status(state="unavailable")
        assert halts(await finding(shop))
        await eventually_async(is_blocked)
        assert (await shop.client.status()).resources["cards"].activation == "fencing"
    assert shop.charged == []


@only_sqlite
async def test_older_copy_does_not_repeat_a_command_that_has_since_gone_in_doubt(shop):
    def define(outbox):
        outbox.handlers("mail", guarantee="naked", allow_duplicates=True)

        @outbox.effect("charge", resource="mail")
        def send(context, payload: int) -> None:
            shop.charged.append(context.operation_id)
            raise TimeoutError

    async def stamped(node):
        await eventually_async(lambda: is_current(node._started.server.sources.relay("shop").exchange))

    async def is_current(exchange):
        return not await exchange.is_outdated()

    async with shop.node(define=define) as node:
        await eventually_async(lambda: agrees(shop))
        await shop.client.pause("mail")
        await take(shop, "letter", resource="mail")
        await stamped(node)
        await reaches(shop, "letter", "committed")
        shutil.copytree(shop.folder / "n1", shop.folder / "copy")
        await shop.client.resume("mail")
        await reaches(shop, "letter", "in-doubt")
        await stamped(node)
    swap(shop, "right", "copy")
    async with shop.node(define=define):
        await eventually_async(lambda: disagreements(shop), within_s=10, what="a disagreement")
        assert halts(await finding(shop))


@only_sqlite
async def test_first_leader_waits_for_the_comparison_but_not_for_a_silent_source(shop, monkeypatch):
    async def silence(self):
        await asyncio.Event().wait()

    def noted(self, may_halt=gate.AgreementGate.may_halt):
        sent_away.append(may_halt(self))
        return sent_away[-1]

    sent_away = []
    monkeypatch.setattr(gate.AgreementGate, "may_halt", noted)
    monkeypatch.setattr(SqliteTable, "state", silence)
    monkeypatch.setattr(gate, "FIRST_ANSWER_S", 1000)
    async with shop.node():
        submitting = asyncio.create_task(shop.client.submit(Command("a", "cards", "charge", "", b"1")))
        await eventually_async(lambda: sum(sent_away) > 1, what="the client's second try")
        assert not (await shop.client.status()).outbox.operations
        assert (await shop.client.status()).resources["cards"].activation == "recovering"
        monkeypatch.setattr(gate, "FIRST_ANSWER_S", 0)
        assert (await submitting).state == "succeeded"


async def test_older_database_keeps_rows_with_known_ids_also_under_a_running_node(shop):
    async with shop.node():
        await take(shop, "order-1", 1)
        shop.execute("CREATE TABLE monday AS SELECT * FROM fencepost_source")
        await take(shop, "order-2", 2)
        await reaches(shop, "order-2", "succeeded")  # It would not start once its row is lost.
        put_back(shop, "monday")
        shop.insert(2, operation_id="order-2", lane="")
        shop.insert(3, operation_id="order-3", lane="")
        await eventually_async(lambda: shop.errors() == ["OPERATION_ID_REUSED"] and 3 in shop.charged)
    async with shop.node():
        await shop.status(state="active")
        assert "has lost the rows of 1 command" in (await finding(shop)).message
        shop.execute("UPDATE fencepost_outbox SET operation_id = 'order-2b', error = NULL")
        await accept(shop)
        for name in "ab":  # The relay has then compared again.
            await take(shop, name, not_before=LATER)
        await take(shop, "order-1", 1)
        assert await agrees(shop)
        await eventually_async(lambda: shop.charged == [1, 2, 3, 2])


async def test_rows_that_wait_in_a_lane_are_no_repeats_after_the_acceptance(shop):
    async with shop.node():
        for name in "abc":
            await take(shop, name, lane="a")
        shop.execute("DELETE FROM fencepost_source")
        shop.insert(0, operation_id="a")
        await eventually_async(lambda: shop.errors() == ["OPERATION_ID_REUSED"])
        for name in "bc":
            shop.insert(0, operation_id=name)
        await accept(shop)
        shop.execute("DELETE FROM fencepost_outbox WHERE error IS NOT NULL")
        await eventually_async(lambda: shop.errors() == ["OPERATION_ID_REUSED"] * 2)


@only_sqlite
@pytest.mark.parametrize("guarantee", ["keyed", "naked"])
async def test_kept_cancellation_is_definite_only_if_it_came_before_the_command_was_due(shop, guarantee):
    def define(outbox):
        outbox.handlers("bank", guarantee=guarantee, allow_duplicates=guarantee == "naked")
        outbox.effect("charge", resource="bank")(lambda context, payload: shop.charged.append(context.operation_id))

    async with shop.node(KEEP, define=define):
        await take(shop, "first", resource="bank")
        await reaches(shop, "first", "succeeded")  # Otherwise the restore may repeat it.
        due = datetime.now(UTC) + timedelta(seconds=5)
        await take(shop, "in-backup", resource="bank", not_before=due.isoformat())
        await back_up(shop)
        for name in ("kept", "late"):
            await take(shop, name, resource="bank", not_before=due.isoformat())
        for name in ("in-backup", "kept"):
            await cancel(shop, name)
        await reaches(shop, "late", "succeeded")
        await cancel(shop, "late")
    shop.execute("DELETE FROM fencepost_endings")  # As if the successes had not been copied yet.
    await restore(shop)
    async with shop.node(KEEP, define=define):
        for name, state in {"in-backup": "cancelled", "kept": "cancelled", "late": "in-doubt"}.items():
            await reaches(shop, name, state)
    assert shop.charged == ["first", "late"]


@only_sqlite
async def test_return_of_the_right_database_ends_the_finding(shop, monkeypatch):
    async def issue(self, table, rows, *, issue=Exchange.issue, **options):
        """With this stamp the stop needs no further one, and has only its confirmation to wait for."""
        await eventually_async(lambda: not self._records.activity()[0])
        return await issue(self, table, rows, **options)

    monkeypatch.setattr(Exchange, "issue", issue)
    monkeypatch.setattr("fencepost.raft.node.loop.DEFERRAL_NS", 300_000_000)
    monkeypatch.setattr(coordinator, "LAST_STAMP_S", 30)
    async with shop.node():
        await take(shop, "a")
    shop.execute("CREATE TABLE latest AS SELECT * FROM fencepost_source")
    shop.execute("DELETE FROM fencepost_source")
    async with shop.node():
        await finding(shop)
        put_back(shop, "latest")
        await eventually_async(lambda: agrees(shop))


async def test_restored_log_goes_on_and_counts_what_it_lacks(shop):
    async with shop.node():
        await take(shop, "a", not_before=LATER)
        await back_up(shop)
        await take(shop, "b")
        await cancel(shop, "a")
    await restore(shop)
    for name in "cd":
        async with shop.node():
            await take(shop, name)
            await reaches(shop, name, "succeeded")
            found = await finding(shop)
            assert "lacks 2 rows or cancellations" in found.message
            assert "look in your application's tables" in found.remedy
            assert "otherwise enqueue it only if it has not taken effect" in found.remedy


@only_sqlite
async def test_restore_that_lacks_nothing_is_quiet(shop):
    async with shop.node():
        await take(shop, "a", not_before=LATER)
        await back_up(shop)
        await shop.client.submit(Command("direct", "cards", "charge", "", b"1"))
    await restore(shop)
    async with shop.node():
        assert await agrees(shop)


@only_sqlite
@pytest.mark.parametrize("locked", [False, True])
async def test_backup_from_before_the_upgrade_raises_no_alarm_once_the_kept_rows_are_read(shop, monkeypatch, locked):
    settle, failures = SqliteTable.settle, [1] * locked

    async def unless_locked(table, *arguments, **options):
        return set() if failures and failures.pop() else await settle(table, *arguments, **options)

    with monkeypatch.context() as patch:
        patch.setattr(FeatureLevels, "first_entry_data", lambda _: level_entry(4))
        async with shop.node(KEEP):
            await take(shop, "a")
            await back_up(shop)
            assert (await cli(shop, "cluster", "upgrade")).exit_code == 0
            await eventually_async(lambda: shop.execute("SELECT history FROM fencepost_source").fetchone()[0])
            await take(shop, "kept", not_before=LATER)
    await restore(shop)
    as_if_never_held(RealDisk(), shop.folder / "n1")  # A release would need the upgrade first.
    monkeypatch.setattr(SqliteTable, "settle", unless_locked)
    async with shop.node(KEEP):
        await reaches(shop, "kept", "committed")
        await take(shop, "b")
    async with shop.node(KEEP):
        assert await agrees(shop)
        assert (await cli(shop, "cluster", "upgrade")).exit_code == 0
        for name in "cd":
            await take(shop, name)
        assert await agrees(shop)


@only_sqlite
async def test_restore_reads_the_kept_rows_of_a_table_that_was_released_meanwhile(shop):
    async with shop.node(KEEP):
        await take(shop, "a", not_before=LATER)
        await back_up(shop)
        await take(shop, "kept", not_before=LATER)
    shop.execute("UPDATE fencepost_source SET cluster = ''")
    await restore(shop)
    async with shop.node(KEEP):
        await reaches(shop, "kept", "committed")
        assert await agrees(shop)


@pytest.mark.parametrize(("incarnation", "halted"), [(1, True), (1_800_000_000, False)])
def test_cluster_that_an_operator_has_named_dev_is_compared_like_any_other(incarnation, halted):
    source = SourceState(Owner("dev", 1, 1), Stamp("first", 1, serial=9, unfinished=3))
    found = refusal(LogState(Owner("dev", incarnation, 1)), SourceRead("shop", source))
    assert bool(found and found.disagreement.halts) == halted


@pytest.mark.parametrize("interrupted", [False, True])
async def test_kept_rows_are_read_before_anything_is_dispatched(shop, monkeypatch, interrupted):
    sent, commit, failures = [], Restoration.commit, [1] * interrupted
    mail = {"resource": "mail", "effect": "send", "lane": ""}

    def define(outbox):
        outbox.handlers("mail", guarantee="naked", allow_duplicates=True)
        outbox.effect("send", resource="mail")(lambda context, payload: sent.append(context.operation_id))

    async def fail_before_the_mark(self, *entries):
        await commit(self, *entries)
        if entries and failures and failures.pop():
            raise ResourceUnavailable("interrupted")

    async def delete_nothing(*_):
        return set()

    monkeypatch.setattr(SqliteTable, "batch_rows", 2)
    monkeypatch.setattr(Restoration, "commit", fail_before_the_mark)
    async with shop.node(KEEP, define=define):
        await take(shop, "disputed", not_before=LATER)
        await back_up(shop)
        await take(shop, "sent", **mail)
        await cancel(shop, "disputed")
        await cancel(shop, "renewal")  # It precedes the command, and so does not concern it.
        await take(shop, "renewal", not_before=LATER, metadata='{"user": "ada"}')
        await take(shop, "key-expired", 9, created_at="2020-01-01 00:00:00")
        for number in (1, 2, 3):
            await take(shop, f"step-{number}", number, lane="a")
        await reaches(shop, "step-3", "succeeded")
        settle = Exchange.settle
        monkeypatch.setattr(Exchange, "settle", delete_nothing)
        shop.insert(0, operation_id="undeleted", **mail)
        await reaches(shop, "undeleted", "succeeded")
    monkeypatch.setattr(Exchange, "settle", settle)
    shop.insert(0, operation_id="new", **mail)
    shop.charged.clear()
    shop.execute("DELETE FROM fencepost_endings")  # As if the successes had not been copied yet.
    await restore(shop)
    async with shop.node(KEEP, define=define):
        states = {"new": "succeeded", "step-3": "succeeded", "disputed": "cancelled", "renewal": "committed"}
        for name, state in (states | dict.fromkeys(("sent", "undeleted", "key-expired"), "in-doubt")).items():
            await reaches(shop, name, state)
        assert (await shop.client.get("renewal")).metadata == {"user": "ada"}
        assert await agrees(shop)
    assert (sent, shop.charged) == (["sent", "undeleted", "new"], [1, 2, 3])


async def test_restore_waits_for_kept_rows_and_counts_those_that_were_pruned(shop, monkeypatch):
    monkeypatch.setattr(exchange, "PRUNE_S", 0)
    monkeypatch.setattr(gate, "FIRST_ANSWER_S", 0)
    async with shop.node('keep_rows = "1ms"\n'):
        await shop.status(state="active")
        await back_up(shop)
        await take(shop, "pruned")
        await eventually_async(lambda: not shop.execute("SELECT 1 FROM fencepost_kept").fetchall())
    async with shop.node(KEEP):
        shop.fill(1200, lane="")
        await eventually_async(lambda: not shop.errors())
    shop.execute("DELETE FROM fencepost_endings")  # As if the successes had not been copied yet.
    await restore(shop, unchecked=["shop"])
    shop.charged.clear()
    shop.execute("ALTER TABLE fencepost_source RENAME TO hidden")
    async with shop.node(KEEP):
        await shop.status(state="unavailable")
        assert "has yet to read" in (await shop.client.status()).resources["cards"].last_error
        shop.execute("ALTER TABLE hidden RENAME TO fencepost_source")
        await eventually_async(lambda: sorted(shop.charged) == list(range(1, 1201)))
        assert "lacks 1 rows" in (await finding(shop)).message


@only_sqlite
async def test_ledger_recognises_kept_rows_that_the_cluster_had_forgotten(shop, monkeypatch):
    monkeypatch.setattr(pruning, "ROUND", 1)
    monkeypatch.setattr(retention, "COUNT_AGE_NS", 1)
    shop.execute("CREATE TABLE books(id)")
    books = BOOKS.format(keys=shop.keys) + '[outbox]\nretention = "7d"\nretention_count = 1\n'

    async def book(name):
        await take(shop, name, resource="books", lane="a")
        await eventually_async(lambda: (name,) in shop.execute("SELECT id FROM books").fetchall())

    async with shop.node(KEEP + books) as node:
        await shop.status(state="active")
        await back_up(shop)
        for name in "abcde":
            await book(name)
        assert node._started.server.machine.forgotten
    shop.execute("DELETE FROM fencepost_endings")  # As if the successes had not been copied yet.
    await restore(shop)
    async with shop.node(KEEP + books):
        await book("f")
    assert shop.execute("SELECT group_concat(id, '') FROM books").fetchall() == [("abcdef",)]
    async with shop.node('keep_rows = "1ms"\n' + books):
        for name in "ghijk":
            await book(name)
        await eventually_async(
            lambda: not shop.execute("SELECT 1 FROM fencepost_operations WHERE operation_id = 'f'").fetchall()
        )


@only_postgres
@pytest.mark.parametrize("state", ["succeeded", "in-doubt"])
async def test_kept_row_is_not_repeated_at_a_resource_that_knows_only_positions(shop, state):
    shop.execute("CREATE TABLE books(id text)")
    books = KEEP + BOOKS.format(keys=shop.keys + 'dedupe = "ordered-lane"\nlane_results = 1\nbatch_limit = 1')
    async with shop.node(books):
        await shop.status(state="active")
        await back_up(shop)
        for name in "abde":
            await take(shop, name, resource="books", lane="a")
        await reaches(shop, "e", "succeeded")
    if state == "in-doubt":
        shop.execute("DELETE FROM fencepost_endings")  # As if the successes had not been copied yet.
    await restore(shop)
    async with shop.node(books):
        await take(shop, "c", resource="books", lane="other")
        await reaches(shop, "c", "succeeded")
        await reaches(shop, "a", state)
    assert shop.execute("SELECT count(*) FROM books").fetchone() == (5,)


@only_sqlite
@pytest.mark.parametrize("step", ["issue", "settle", "_confirm"])
async def test_stop_before_any_step_of_the_exchange_raises_no_alarm(shop, monkeypatch, step):
    reached = []

    def stop(*_, **__):
        reached.append(step)
        return asyncio.get_running_loop().create_future()

    for name in "ab":
        with monkeypatch.context() as patch:
            patch.setattr(Exchange, step, stop)
            shop.insert(0, operation_id=name)
            reached.clear()
            async with shop.node():
                await eventually_async(lambda: reached)
        async with shop.node():
            await take(shop, name * 2)
            assert await agrees(shop)


async def test_tables_before_0_5_stop_the_start_and_fail_the_check_until_they_are_migrated(shop):
    async with shop.node():
        await take(shop, "a")
    as_in_0_4(shop)
    config = str(shop.folder / "n1.toml")
    with pytest.raises(ConfigurationError, match=r"older than 0\.5\.0"):
        async with shop.node():
            pass
    checked = await asyncio.to_thread(run, "node", "check-config", config)
    assert (checked.exit_code, "fencepost source init shop" in checked.stderr) == (2, True)
    assert (await asyncio.to_thread(run, "source", "init", "shop", "--config", config)).exit_code == 0
    async with shop.node(KEEP):
        await take(shop, "b")
        assert shop.execute("SELECT operation_id FROM fencepost_kept").fetchall() == [("b",)]


@pytest.mark.parametrize("release", ["0.4", "0.5"])
async def test_printed_migration_completes_old_tables(shop, release):
    as_in_0_4(shop) if release == "0.4" else shop.execute("DROP TABLE fencepost_endings")
    (shop.folder / "shared.toml").write_text(f"[sources.shop]\n{shop.keys}")
    words = "source", "init", "shop", "--config", str(shop.folder / "shared.toml"), "--sql", "--upgrade-from", release
    (shop.execute if shop.url else shop.connection.executescript)((await asyncio.to_thread(run, *words)).stdout)
    async with shop.table() as table:
        assert (await table.state()).can_keep_endings


@only_postgres
async def test_role_without_rights_leaves_old_tables_to_their_owner_and_is_told_the_grant(shop):
    as_in_0_4(shop)
    shop.execute("CREATE ROLE relay LOGIN; GRANT ALL ON fencepost_outbox, fencepost_source TO relay")
    shop.execute("GRANT USAGE ON SCHEMA public TO relay")
    shop.stack.callback(shop.execute, "DROP OWNED BY relay; DROP ROLE relay")
    async with shop.table() as owners:
        shop.url = shop.url.replace("owner@", "relay@")
        async with shop.table() as table:
            assert not (await table.create()).complete
        assert (await owners.create()).complete
    async with shop.node(KEEP):
        await take(shop, "a")
        assert "GRANT SELECT, INSERT, DELETE" in (await cli(shop, "status")).stdout


@only_sqlite
async def test_renamed_source_is_recognised_and_a_removed_one_is_missed(shop):
    async def reload(change):
        path = shop.folder / "n1.toml"
        path.write_text(change(path.read_text()))
        await shop.client.reload(shop.endpoint)

    async with shop.node():
        await take(shop, "a", not_before=LATER)
        await reload(lambda text: text.replace("[sources.shop]", "[sources.store]"))
        await take(shop, "b")
        assert (await cli(shop, "check", "health")).exit_code == 0
        await reload(lambda text: text.partition("[sources.store]")[0])
        assert (await cli(shop, "check", "health")).exit_code == 8
        await accept(shop, "store")
        assert (await cli(shop, "check", "health")).exit_code == 0


@only_sqlite
async def test_source_that_was_given_the_wrong_database_is_recognised_once_that_is_corrected(shop):
    (shop.folder / "other").mkdir()
    billing = Shop(shop.folder / "other")
    shop.stack.callback(billing.stack.close)
    async with billing.table() as table:
        await table.create()
    second = f"[sources.billing]\n{billing.keys}"
    async with shop.node(second):
        await take(shop, "a", not_before=LATER)
        await take(billing, "b")
    async with shop.node(second, keys=billing.keys):
        assert await agrees(shop)
    async with shop.node(second):
        await eventually_async(lambda: agrees(shop), within_s=10)
        await take(shop, "c")
        assert (await cli(shop, "check", "health", "--strict")).exit_code == 0


@only_sqlite
@pytest.mark.parametrize("copy", [False, True])
async def test_fence_is_evidence_that_elections_do_not_erase(shop, copy):
    shop.execute("CREATE TABLE books(id)")
    books = BOOKS.format(keys=shop.keys)
    for name in "ab":
        async with shop.node(books):
            await take(shop, name, resource="books")
            await reaches(shop, name, "succeeded")
            await take(shop, "later", not_before=LATER)
        if name == "a":
            shutil.copytree(shop.folder / "n1", shop.folder / "copy")
            shop.execute("CREATE TABLE earlier AS SELECT * FROM fencepost_source")
    swap(shop, "right", "copy" if copy else None)
    shop.execute("DELETE FROM fencepost_source")  # The source must agree with the log, so that only the fence tells.
    if copy:
        shop.execute("INSERT INTO fencepost_source SELECT * FROM earlier")
    async with shop.node(books) as node:
        server = node._started.server

        def elected_past_the_fence():
            if server.loop.raft.role is Role.FOLLOWER:  # A candidate would skip a term.
                server.loop.campaign()
            return server.effects.status()["books"].activation == "active"

        if not copy:
            await eventually_async(elected_past_the_fence)
        found = await finding(shop)
        assert (found.subject, halts(found), "token is 1.2" in found.message) == ("resource", copy, True)
        assert (await cli(shop, "cluster", "accept", "books")).exit_code == 6
    recovery = re.search(r"fencepost (cluster recover [^;]*)", found.remedy)[1]
    assert (await asyncio.to_thread(run, *shlex.split(recovery), "--yes")).exit_code == 0
    async with shop.node(books):
        release = re.search(r"fencepost (cluster release[^;]*)", found.remedy)[1]
        assert (await cli(shop, *release.split())).exit_code == 0
        await take(shop, "c", resource="books", lane="a")
        await reaches(shop, "c", "succeeded")
        assert await agrees(shop)


@only_sqlite
async def test_successes_from_before_a_resource_had_a_ledger_are_not_lost(shop):
    def define(outbox):
        outbox.handlers("books", guarantee="fenced")
        outbox.effect("charge", resource="books")(lambda context, payload: None)

    shop.execute("CREATE TABLE books(id)")
    async with shop.node(define=define):
        await shop.client.submit(Command("before", "books", "charge", "", b"{}"))
    for name in ("lost", "after"):
        async with shop.node(BOOKS.format(keys=shop.keys)):
            if name == "lost":  # The file lacks the fence of the earlier resource of that name.
                await shop.client.call("resource.claim", {"name": "books", "new": True}, leader=True)
            await shop.client.submit(Command(name, "books", "charge", "", b"{}"))
            listed = await shop.client.call("cluster.losses", {})
        shop.execute("DELETE FROM fencepost_operations")
    assert [each["id"] for each in listed["commands"]] == ["lost"]
