"""The ledger's answers must still be true after a standby has been promoted."""

from contextlib import suppress

import pytest

from fencepost import ResourceUnavailable
from fencepost.application.database import ledger
from fencepost.outbox.resource import AttemptStatus, QueryStatus
from fencepost.resources.postgres import connection
from fencepost.resources.postgres.adapter import PostgresResource
from fencepost.resources.postgres.effect import PostgresEffect

from ...resources.adapters import make_adapter
from .support import OLD, attempt, holder, outcome_of, using


@using("postgres:psycopg")
async def test_a_standby_is_not_asked_whether_a_command_was_applied(bank):
    """It may lag, and a URL with several hosts leads to it while the primary restarts."""
    resource = await bank.resource()
    with bank.server.as_standby(), pytest.raises(ResourceUnavailable, match="read-only"):
        await resource.query(attempt("a"))
    assert (await resource.query(attempt("a"))).found is QueryStatus.NOT_APPLIED


@using("postgres:asyncpg")
async def test_a_commit_that_the_synchronous_standby_lacks_is_no_success(bank, monkeypatch):
    """The timeout cancels the wait for the standby, and PostgreSQL then shows the commit to other sessions."""
    resource = await bank.resource(timeout_s=0.3)
    async with bank.server.without_its_standby():
        monkeypatch.setattr(ledger, "CLAIM_TIMEOUT_S", 0.3)
        statuses = []
        while not bank.payments():
            statuses.append((await outcome_of(resource, attempt("a"))).status)
        statuses.append((await outcome_of(resource, attempt("a", number=2))).status)
        assert AttemptStatus.SUCCEEDED not in statuses
        with pytest.raises(ResourceUnavailable):
            await resource.query(attempt("a"))
    monkeypatch.undo()
    assert ((await resource.query(attempt("a"))).found, bank.payments()) == (QueryStatus.APPLIED, ["a"])


@using("postgres:asyncpg")
async def test_nor_does_the_kind_postgres_report_such_a_commit_as_applied(bank, monkeypatch):
    effects = {"pay": PostgresEffect("INSERT INTO payments (id) VALUES (:operation_id)")}
    resource = make_adapter(PostgresResource, "db", url=bank.url, effects=effects)
    bank.stack.push_async_callback(resource.close)
    await resource.open()
    await resource.claim(OLD, holder(OLD))
    async with bank.server.without_its_standby():
        # The client gives up after 0.3 seconds.
        monkeypatch.setattr(connection, "ANSWER_MARGIN_S", 0.3 - connection.PostgresBounds().statement_ns / 1e9)
        while not bank.payments():
            with suppress(ResourceUnavailable):
                await outcome_of(resource, attempt("a", payload=b"{}"))
            bank.query("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
        with pytest.raises(ResourceUnavailable):
            await resource.query(attempt("a", payload=b"{}"))
