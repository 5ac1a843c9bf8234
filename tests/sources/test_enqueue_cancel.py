"""Cancelling from the application's transaction."""

import asyncio
import sqlite3
import time
from contextlib import closing
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

import psycopg
import pytest

from fencepost import (
    CommandInvalid,
    ConfigurationError,
    Retry,
    Retryable,
    enqueue,
    enqueue_cancel,
    enqueue_cancel_async,
)
from fencepost.api.commands import CancelCommand, GetCommand
from fencepost.api.many import CancelMany
from fencepost.client.command import Command
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.outbox.dispatch.authority import Authority
from fencepost.outbox.dispatch.proposing import propose
from fencepost.outbox.requests import Wait
from fencepost.outbox.state.command_state import CommandState
from fencepost.sources import cancellations, coordinator
from fencepost.sources.sqlite import SCHEMA
from fencepost.sources.submitter import BatchSubmitter, Outcome
from fencepost.sources.table import Owner
from fencepost.testing import enqueued

from ..waiting import eventually_async
from .support import BOOKS, emptied, only_postgres, only_sqlite, reaches, states, transaction

pytestmark = pytest.mark.slow

MONTH = timedelta(days=30)
PAST = datetime(2020, 1, 1, tzinfo=UTC)
IMPATIENT = "wait_for_cancellations = false\n"


async def test_command_is_cancelled_in_the_cluster_and_as_a_row_and_other_ids_are_ignored(shop):
    async with shop.node():
        with transaction(shop) as connection:
            enqueue(connection, "cards", "charge", 1, id="later", not_before=MONTH)
            enqueue(connection, "cards", "charge", 2, id="done")
        await emptied(shop)
        await eventually_async(lambda: shop.charged == [2])
        await reaches(shop, "done", "succeeded")
        with transaction(shop) as connection:
            enqueue(connection, "cards", "charge", 3, id="row", lane="a")
            enqueue(connection, "cards", "charge", 4, id="behind", lane="a")
            for name in ("later", "done", "row", "unknown", "later"):
                enqueue_cancel(connection, name)
        await emptied(shop)
        await eventually_async(lambda: shop.charged == [2, 4])
        assert await states(shop, "later", "done", "row") == ["cancelled", "succeeded", "cancelled"]
        assert (await shop.client.ask(GetCommand("later"))).error == "cancelled through source 'shop'"
        assert (await shop.client.ask(GetCommand("later"))).not_before_ns
        assert (await shop.client.ask(GetCommand("row"))).not_before_ns is None


@only_sqlite
async def test_id_of_a_cancelled_command_stays_cancelled_and_an_unknown_id_stays_free(shop):
    async with shop.node():
        with transaction(shop) as connection:
            enqueue(connection, "cards", "charge", 1, id="used")
            enqueue_cancel(connection, "used")
            enqueue_cancel(connection, "free")
        await emptied(shop)
        with transaction(shop) as connection:
            enqueue(connection, "cards", "charge", 1, id="used")
            enqueue(connection, "cards", "charge", 2, id="free")
            enqueue(connection, "cards", "charge", 3, id="used")
        await eventually_async(lambda: shop.charged == [2] and shop.errors() == ["OPERATION_ID_REUSED"] * 2)
        assert await states(shop, "used") == ["cancelled"]


async def test_cancellation_overtakes_rows_that_are_held_refused_or_many(shop):
    with transaction(shop) as connection:
        enqueue(connection, "cards", "charge", 1, id="overdue", not_before=PAST)
        enqueue(connection, "cards", "chrage", 2, id="misspelt", lane="b")
        enqueue(connection, "cards", "charge", 3, id="behind", lane="b")
        shop.insert(4, operation_id="invalid", lane="b", metadata="[]")
        enqueue(connection, "cards", "charge", 5, id="last", lane="b")
        shop.fill(3100, resource="books")  # Its table is missing, so the lane fills up and its rows stay.
        for name in ("overdue", "misspelt", "behind", "invalid"):
            enqueue_cancel(connection, name)
    async with shop.node(BOOKS.format(keys=shop.keys)):
        await eventually_async(lambda: shop.charged == [5])
        await shop.status(backlog=1100, refused=0)
        assert await states(shop, "overdue", "misspelt", "behind") == ["cancelled"] * 3


@only_sqlite
async def test_cancellation_that_an_old_leader_refused_is_delivered_and_an_invalid_one_is_refused(shop):
    shop.insert(1, operation_id="a")
    shop.insert(
        "{}", operation_id="a", resource="", effect="cancel", lane="", error="COMMAND_INVALID: resource is empty"
    )
    shop.insert("{}", operation_id="", resource="", effect="cancel", lane="")
    async with shop.node():
        await eventually_async(lambda: len(shop.errors()) == 1)
        assert (await states(shop, "a"), shop.errors(), shop.charged) == (["cancelled"], ["COMMAND_INVALID"], [])


def other_source(shop, keys=""):
    """A second source, whose file is missing until the returned function has made it, with these cancellations."""
    path = shop.folder / "other.db"

    def create(*cancelled):
        with closing(sqlite3.connect(path.with_suffix(".new"))) as connection:
            connection.executescript(SCHEMA)
            with connection:
                connection.execute("BEGIN")
                for name in cancelled:
                    enqueue_cancel(connection, name)
        path.with_suffix(".new").rename(path)

    return f'[sources.other]\nkind = "sqlite"\npath = "{path}"\npoll = "1h"\n{keys}', create


@only_sqlite
async def test_scheduled_commands_wait_for_an_unavailable_source_and_say_so(shop, monkeypatch):
    monkeypatch.setattr(coordinator, "WAIT_S", 0)
    other, create = other_source(shop)
    async with shop.node(other):
        with transaction(shop) as connection:
            enqueue(connection, "cards", "charge", 1, id="cancelled", not_before=PAST)
            enqueue(connection, "cards", "charge", 2, id="kept", not_before=PAST)
            enqueue(connection, "cards", "charge", 3, id="unscheduled")

        async def degraded():
            health = (await shop.client.call("status", {}))["resources"]["cards"]["health"]
            return health if health and health["state"] == "degraded" else None

        why = "scheduled commands wait until source 'other' is read for cancellations"
        assert (await eventually_async(degraded))["last_error"] == why
        await eventually_async(lambda: shop.charged, what="the unscheduled command")
        assert ((await shop.client.ask(GetCommand("kept"))).explanation, shop.charged) == (why, [3])
        create("cancelled")
        await eventually_async(lambda: shop.charged == [3, 2])
        assert await states(shop, "cancelled") == ["cancelled"]


@only_sqlite
async def test_source_that_is_late_within_the_ordinary_wait_does_not_degrade_the_resource(shop, monkeypatch):
    monkeypatch.setattr(coordinator, "WAIT_S", 3600)
    other, _ = other_source(shop)
    async with shop.node(other):
        with transaction(shop) as connection:
            enqueue(connection, "cards", "charge", 1, id="scheduled", not_before=PAST)

        async def after_two_seconds():
            status = await shop.client.call("status", {})
            health = status["resources"]["cards"]["health"]
            return health if health and 0 < (health.get("oldest_ns") or 0) < time.time_ns() - 2 * 10**9 else None

        assert ((await eventually_async(after_two_seconds))["state"], shop.charged) == ("ok", [])


@only_sqlite
async def test_timely_cancellation_also_wins_against_the_deadline(shop):
    """As a dead letter, the command would ignore its cancellation, and a redrive would execute it."""
    other, create = other_source(shop)
    async with shop.node(other):
        soon = datetime.now(UTC) + timedelta(seconds=0.2)
        for name, not_before in (("cancelled", PAST), ("kept", PAST), ("unscheduled", None)):
            command = Command(name, "undefined", "charge", "", 1, not_before=not_before, deadline=soon)
            await shop.client.submit(command, wait=Wait.COMMITTED)
        await reaches(shop, "unscheduled", "dead")
        create("cancelled")
        await reaches(shop, "kept", "dead")
        await reaches(shop, "cancelled", "cancelled")


@only_sqlite
async def test_cancelling_the_head_of_a_lane_does_not_start_the_cancelled_command_behind_it(shop):
    async with shop.node():
        with transaction(shop) as connection:
            for number in range(300):
                enqueue(connection, "cards", "charge", 1, id=f"head-{number}", lane=str(number), not_before=MONTH)
            # In the order of the log, a whole proposal of heads would be cancelled before any command behind them.
            for number in range(300):
                enqueue(connection, "cards", "charge", 2, id=f"next-{number}", lane=str(number))
        await emptied(shop)
        with transaction(shop) as connection:
            for name in ("head", "next"):
                for number in range(300):
                    enqueue_cancel(connection, f"{name}-{number}")
        await emptied(shop)
        assert (shop.charged, await states(shop, "next-0", "next-299")) == ([], ["cancelled"] * 2)


@only_postgres
async def test_sweep_keeps_a_cancellation_whose_row_it_has_not_seen(shop, monkeypatch):
    late = shop.connect()
    late.execute("BEGIN")
    enqueue(late, "cards", "charge", 1, id="a")
    with transaction(shop) as connection:
        enqueue_cancel(connection, "a")
    enqueue_cancel(late, "a")
    enter = cancellations.Cancellations.enter

    async def commit_between_two_scans(*arguments):
        late.commit()
        return await enter(*arguments)

    monkeypatch.setattr(cancellations.Cancellations, "enter", commit_between_two_scans)
    async with shop.node():
        await emptied(shop)
        assert (await states(shop, "a"), shop.charged) == (["cancelled"], [])


@only_sqlite
async def test_leader_without_its_lease_keeps_a_cancellation_whose_command_it_does_not_know(shop, monkeypatch):
    sweeps, swept = [], cancellations.Cancellations.swept
    monkeypatch.setattr(cancellations.Cancellations, "swept", lambda *each: sweeps.append(1) or swept(*each))
    async with shop.node():
        await shop.status(state="active")
        with monkeypatch.context() as patch:
            patch.setattr(Authority, "valid", lambda _: False)
            patch.setattr(BatchSubmitter, "submit", nothing_to_submit)
            with transaction(shop) as connection:
                enqueue_cancel(connection, "a")
            await eventually_async(lambda: sweeps)
            assert shop.errors() == [None]
        await emptied(shop)


@only_sqlite
@pytest.mark.parametrize("is_known_at_the_write", [True, False])
async def test_command_that_arrives_after_its_cancellation_never_starts(shop, monkeypatch, is_known_at_the_write):
    sweeps = []

    async def keep(*_):
        sweeps.append(1)

    monkeypatch.setattr(cancellations.Cancellations, "swept", keep)
    monkeypatch.setattr(cancellations.Cancellations, "honoured", lambda *_: asyncio.sleep(0, set()))
    if not is_known_at_the_write:
        monkeypatch.setattr(coordinator.SourceCoordinator, "has_cancellation", lambda *_: False)
    async with shop.node():
        await shop.client.submit(Command("first", "cards", "charge", "", 1))
        with transaction(shop) as connection:
            enqueue_cancel(connection, "a")
        await eventually_async(lambda: sweeps)
        await shop.client.submit(Command("a", "cards", "charge", "", 2), wait=Wait.COMMITTED)
        await reaches(shop, "a", "cancelled")
        assert (await shop.client.ask(GetCommand("a"))).attempt == (0 if is_known_at_the_write else 1)
    assert shop.charged == [1]


async def nothing_to_submit(submitter, batch, more):
    """The lease ends only after the batch."""
    return Outcome([], [])


@only_sqlite
async def test_without_the_wait_an_unavailable_source_delays_scheduled_commands_only_briefly(shop, monkeypatch):
    monkeypatch.setattr(coordinator, "WAIT_S", 0.1)
    async with shop.node(other_source(shop, IMPATIENT)[0]):
        await shop.client.submit(Command("a", "cards", "charge", "", 1, not_before=PAST))
        await eventually_async(lambda: shop.charged == [1])


@only_sqlite
async def test_brief_wait_for_a_source_counts_from_its_failure(shop, monkeypatch):
    monkeypatch.setattr(coordinator, "WAIT_S", 3600)
    async with shop.node(other_source(shop, IMPATIENT)[0]) as node:
        known = node._started.server.sources._cancellations
        await eventually_async(lambda: "other" in known and known["other"].awaited_since is not None)
        known["other"].awaited_since -= 3600 * 10**9  # An hour passes before any command is due.
        await shop.client.submit(Command("a", "cards", "charge", "", 1, not_before=PAST))
        await eventually_async(lambda: shop.charged == [1])


@only_sqlite
async def test_removing_an_unavailable_source_releases_scheduled_commands(shop):
    async with shop.node(other_source(shop)[0]) as node:
        shop.insert(1, operation_id="a", not_before=PAST.isoformat())
        await emptied(shop)
        server = node._started.server
        server.loop.event_loop.call_soon_threadsafe(server.reconfigure, server.settings, {}, {"other": None})
        await eventually_async(lambda: shop.charged == [1])


async def test_command_that_becomes_due_has_the_table_read_at_once(shop, monkeypatch):
    monkeypatch.setattr(coordinator, "WAIT_S", 3600)
    async with shop.table() as table:
        monkeypatch.setattr(type(table), "wait", waiting_an_hour(type(table).wait))
    async with shop.node():
        await shop.status(state="active")
        due = datetime.now(UTC) + timedelta(seconds=0.3)
        await shop.client.submit(Command("a", "cards", "charge", "", 1, not_before=due))
        await eventually_async(lambda: shop.charged == [1])


def waiting_an_hour(wait):
    def waiting(table, empty_reads):
        table.poll_s, table._notify = 3600, False
        return wait(table, 100)

    return waiting


@only_sqlite
@pytest.mark.parametrize(("failure", "state"), [(None, "succeeded"), (Retryable("busy"), "cancelled")])
async def test_running_attempt_decides_and_none_follows(shop, failure, state):
    end = asyncio.Event()

    async def charge(payload):
        await eventually_async(end.is_set)
        if failure:
            raise failure

    shop.then = charge
    async with shop.node():
        shop.insert(1, operation_id="a")
        await eventually_async(lambda: shop.charged)
        with transaction(shop) as connection:
            enqueue_cancel(connection, "a")
        await emptied(shop)
        end.set()
        await reaches(shop, "a", state)
    assert shop.charged == [1]


@only_sqlite
async def test_command_is_cancelled_while_it_waits_for_a_retry(shop):
    async def refuse(payload):
        raise Retryable("busy", after_s=3600)

    shop.then = refuse
    async with shop.node():
        shop.insert(1, operation_id="a")
        await emptied(shop)
        await reaches(shop, "a", CommandState.RETRY_WAIT)
        with transaction(shop) as connection:
            enqueue_cancel(connection, "a")
        await reaches(shop, "a", "cancelled")


def mail(calls, may_answer):
    """Defines an effect that goes in doubt, and whose query finds nothing."""

    def define(outbox):
        async def find(context, payload):
            await eventually_async(may_answer.is_set)
            return False

        outbox.handlers("mail", guarantee="fenced")
        outbox.claim(resource="mail")(lambda context: None)

        @outbox.effect("send", resource="mail", payload=Any, query=find, retry=Retry(max_attempts=1))
        async def send(context, payload) -> None:
            calls.append(payload)
            raise TimeoutError

    return define


@only_sqlite
async def test_cancelled_command_in_doubt_is_not_retried_by_a_leader_that_cannot_read_the_source(shop):
    calls, may_answer = [], asyncio.Event()
    may_answer.set()
    async with shop.node(define=mail(calls, may_answer)):
        shop.insert(1, operation_id="a", resource="mail", effect="send")
        await emptied(shop)
        await reaches(shop, "a", CommandState.IN_DOUBT)
        with transaction(shop) as connection:
            enqueue_cancel(connection, "a")
            enqueue(connection, "cards", "charge", 2)
        await eventually_async(lambda: shop.charged == [2])

    async def ended():
        return len(calls) > 1 or await states(shop, "a") == ["cancelled"]

    with transaction(shop):  # The write lock keeps the next leader from claiming the table.
        async with shop.node(define=mail(calls, may_answer)):
            await eventually_async(ended)
    assert calls == [1]


@pytest.mark.parametrize("by", ["application", "operator"])
async def test_next_leader_finishes_a_cancellation_of_which_only_the_command_was_committed(shop, monkeypatch, by):
    shop.execute("CREATE TABLE books(id text)")
    shop.insert("{}", resource="books", effect="chrage", operation_id="misspelt")
    shop.insert("{}", resource="books", operation_id="renewal")
    books, kept = BOOKS.format(keys=shop.keys), []

    def only_the_command(loop, command, *cancels, applied=None):
        if applied:
            propose(loop, command, applied=lambda: kept.append(command))

    with monkeypatch.context() as patch:
        patch.setattr(cancellations, "propose", only_the_command)
        async with shop.node(books):
            await shop.status(refused=1)
            if by == "operator":
                asked = asyncio.create_task(shop.client.ask(CancelCommand(id="renewal", note="déjà payé")))
            else:
                with transaction(shop) as connection:
                    enqueue_cancel(connection, "renewal")
            await eventually_async(lambda: kept)
            assert await states(shop, "renewal") == ["committed"]
            if by == "operator":
                asked.cancel()
    async with shop.node(books):
        await eventually_async(lambda: shop.errors() == ["NOT_FOUND"])
        shown = await shop.client.ask(GetCommand("renewal"))
    note = "déjà payé" if by == "operator" else "cancelled through source 'shop'"
    assert (shown.state, shown.attempt, shown.error) == ("cancelled", 0, note)
    assert not shop.execute("SELECT id FROM books").fetchall()


@only_sqlite
async def test_operators_cancel_also_deletes_a_row_that_survived_its_commit(shop):
    async with shop.node():
        await shop.client.submit(Command("a", "cards", "charge", "a", 1, not_before=MONTH), wait=Wait.COMMITTED)
        shop.insert(0, effect="chrage")
        await shop.status(refused=1)
        shop.insert(1, operation_id="a")  # No read reaches it, because it is behind the refused row.
        assert (await shop.client.ask(CancelCommand(id="a"))).did == "cancelled"
        await eventually_async(lambda: shop.errors() == ["NOT_FOUND"])


@only_sqlite
async def test_operators_cancel_of_many_also_deletes_a_row_that_survived_its_commit(shop):
    async with shop.node():
        for name in "ab":
            await shop.client.submit(Command(name, "cards", "charge", "a", 1, not_before=MONTH), wait=Wait.COMMITTED)
        shop.insert(0, effect="chrage")
        await shop.status(refused=1)
        shop.insert(1, operation_id="b")
        await shop.client.ask(CancelMany(["a", "b"]))
        await eventually_async(lambda: shop.errors() == ["NOT_FOUND"])


@only_postgres
async def test_cancellation_outlasts_a_locked_row(shop):
    shop.insert(0, effect="chrage")
    shop.insert(1, operation_id="a")
    other = shop.connect()
    async with shop.node() as node:
        await shop.status(refused=1)
        with other.transaction():
            other.execute("SELECT FROM fencepost_outbox WHERE operation_id = 'a' FOR UPDATE")
            connection = await psycopg.AsyncConnection.connect(shop.url)
            await enqueue_cancel_async(connection, "a")
            await connection.commit()
            await connection.close()
            await eventually_async(lambda: node._started.server.submissions.knows("a"))
            await reaches(shop, "a", "cancelled")
            await shop.status(backlog=3)
        await eventually_async(lambda: shop.errors() == ["NOT_FOUND"])


async def test_search_for_cancellations_returns_each_once_also_if_it_commits_late(shop):
    async with shop.table() as table:
        await table.claim(Owner("c", 1, 1), ())

        async def found(again=False):
            return sorted(name for _, name, _ in await table.cancellations(again=again))

        late = shop.connect()
        late.execute("BEGIN")
        enqueue_cancel(late, "late")
        assert await found() == []
        if shop.url:
            with transaction(shop) as connection:
                enqueue_cancel(connection, "early")
            assert await found() == ["early"]
        late.execute("COMMIT")
        assert "late" in await found()
        assert await found() == []
        assert "late" in await found(again=True)


async def test_enqueue_cancel_needs_a_transaction_and_a_valid_id_and_shows_in_enqueued(shop):
    with pytest.raises(ConfigurationError, match="autocommit"):
        enqueue_cancel(shop.connection, "a")
    with transaction(shop) as connection:
        for invalid in ("", "a\nb", None, 7):
            with pytest.raises(CommandInvalid):
                enqueue_cancel(connection, invalid)
        enqueue(connection, "cards", "charge", id=UUID(int=1))
        enqueue(connection, "cards", "charge", id="kept")
        enqueue_cancel(connection, UUID(int=1))
    assert [each.operation_id for each in enqueued(shop.connection)] == ["kept"]


FAILOVER = """
[raft]
heartbeat = "50ms"
election_timeout = "500ms"
[sources.shop]
{keys}"""


@only_postgres
async def test_cancellations_win_although_their_commands_became_due_while_nobody_led(shop):
    shop.execute("CREATE TABLE books(id text)")
    definitions = (FAILOVER + BOOKS).format(keys=shop.keys)
    async with LocalCluster(shop.folder / "cluster", definitions=definitions) as cluster:
        cluster.start()
        leader = (await cluster.all_ready())["node_id"]
        due = datetime.now(UTC) + timedelta(seconds=4)

        def renew(kind):
            with transaction(shop) as connection:
                for number in range(50):
                    enqueue(connection, "books", "charge", id=f"{kind}-{number:02}", not_before=due)

        renew("logged")
        await emptied(shop)
        follower = next(name for name in cluster.nodes if name != leader)
        cluster.kill(leader, follower)
        renew("row")
        with transaction(shop) as connection:
            shop.fill(1500, lane="", resource="unknown")
            for number in range(0, 50, 2):
                enqueue_cancel(connection, f"logged-{number:02}")
                enqueue_cancel(connection, f"row-{number:02}")
        await eventually_async(lambda: datetime.now(UTC) > due)
        cluster.start(follower)
        kept = [(f"{kind}-{number:02}",) for kind in ("logged", "row") for number in range(1, 50, 2)]
        await eventually_async(lambda: len(shop.execute("SELECT id FROM books").fetchall()) >= 50, within_s=60)
        await eventually_async(lambda: shop.errors() == ["NOT_FOUND"] * 1500)
        async with cluster.client() as shop.client:
            assert await states(shop, "logged-00", "logged-48", "row-00", "row-48") == ["cancelled"] * 4
    assert sorted(shop.execute("SELECT id FROM books").fetchall()) == kept


@only_sqlite
@pytest.mark.parametrize("others", [0, 30], ids=["in memory", "archived"])
async def test_failed_command_keeps_its_cancellation(shop, others):
    shop.execute("CREATE TABLE books(id text CHECK (id <> 'rejected'))")
    async with shop.node(BOOKS.format(keys=shop.keys)):
        for name in ("rejected", *map(str, range(others))):
            await shop.client.submit(Command(name, "books", "charge"))
        with transaction(shop) as connection:
            enqueue_cancel(connection, "rejected")
        await emptied(shop)
        shown = await shop.client.ask(GetCommand("rejected"))
        assert (shown.state, bool(shown.cancel_asked_ns)) == ("failed", True)
