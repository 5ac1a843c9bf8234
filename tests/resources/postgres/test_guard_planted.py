"""Faults planted in the guards of a PostgreSQL database: the tests beside must see every one of them."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import nullcontext
from functools import partial
from typing import Any, NamedTuple

import pytest
import pytest_asyncio

from fencepost.resources.common.modes import check_step
from fencepost.resources.postgres import guard as postgres_guard
from fencepost.resources.postgres import ledger_connection as postgres_connection
from fencepost.resources.postgres import tables
from fencepost.resources.postgres.adapter import Dedupe, PostgresResource
from fencepost.resources.postgres.guard import Guard

from ...raft.core.planting import planted
from ...servers.postgres import PostgresServer, postgres_server
from ...servers.postgres import postgres as empty_postgres
from ..subjects import token
from . import test_guard as tests

__all__ = ["empty_postgres", "postgres_server"]

pytestmark = [pytest.mark.servers, pytest.mark.endure]

Test = Callable[..., Awaitable[None]]


class Fault(NamedTuple):
    name: str
    line: str
    fault: str
    test: Test
    function: Callable[..., Any] | None = None
    texts: tuple[tuple[Any, str], ...] = ()
    """Modules and names of the SQL that the line is in."""


GUARDS = ((postgres_guard, "SCHEMA"), (postgres_connection, "GUARD_SCHEMA"))
began_before = partial(
    tests.test_a_write_that_began_before_the_mode_change_counts_against_it, isolation="repeatable read"
)
FAULTS = [
    Fault("a statement is not counted", "INSERT OR UPDATE OR DELETE OR TRUNCATE", "INSERT OR UPDATE OR DELETE",
          tests.test_observe_applies_and_counts_each_statement_without_a_token,
          function=postgres_guard._trigger),
    Fault("any pass is good", "IS DISTINCT FROM pg_catalog.txid_current()::text", "IS NULL",
          tests.test_enforce_refuses_only_writes_without_a_token, function=postgres_guard._trigger),
    Fault("our own writes show nothing", ", set_config('fencepost.pass', txid_current()::text, true)", "",
          tests.test_enforce_refuses_only_writes_without_a_token,
          texts=((tables, "LOCK_FENCE"), (tables, "LOCK_FENCE_WITHOUT_LOOKUP"))),
    Fault("the first write of all shows nothing", " RETURNING set_config('fencepost.pass', txid_current()::text, true)",
          "", tests.test_two_resources_of_one_database_may_write_to_the_same_table,
          texts=((tables, "FIRST_FENCE"),)),
    Fault("a guard runs with the rights of whoever writes",
          "CREATE FUNCTION fencepost.guard() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER",
          "CREATE FUNCTION fencepost.guard() RETURNS trigger LANGUAGE plpgsql",
          tests.test_a_writer_needs_no_privileges_on_the_guards_tables, texts=GUARDS),
    Fault("the mode is read where an old snapshot shows an old one", "IF TG_ARGV[1] = 'observe' THEN",
          "IF 'observe' = (SELECT mode FROM fencepost.modes WHERE modes.resource = TG_ARGV[0]) THEN",
          began_before, texts=GUARDS),
    Fault("the counts are read before the last writer has ended",
          "await self._count(connection)", "pass",
          tests.test_a_write_committed_while_the_mode_change_waits_prevents_it, function=Guard.step),
    Fault("a token is compared without a lock", " FOR UPDATE", "",
          tests.test_a_claim_waits_for_a_transaction_that_presented_a_token, texts=GUARDS),
    Fault("any token is as good as the one accepted", "AND fence.term = $4", "",
          tests.test_another_program_may_present_a_token, texts=GUARDS),
    Fault("any cluster's token is", "AND fence.cluster = $2", "",
          tests.test_another_program_may_present_a_token, texts=GUARDS),
    Fault("who stands still with a shown token is not ended", "'2s', true", "'0', true",
          tests.test_a_claim_waits_for_a_transaction_that_presented_a_token, texts=GUARDS),
    Fault("the latch opens", "IF TG_OP = 'UPDATE' THEN", "IF TG_OP = 'UPDATE' THEN RETURN NEW;",
          tests.test_the_mode_advances_one_step_at_a_time_and_never_back, texts=GUARDS),
    Fault("all modes may be taken away", "CREATE TRIGGER latch_all BEFORE TRUNCATE ON fencepost.modes", "-- ",
          tests.test_the_mode_advances_one_step_at_a_time_and_never_back, texts=GUARDS),
    Fault("triggers of the application are not followed", "if not written <= self._tables:", "if False:",
          tests.test_observe_applies_and_counts_each_statement_without_a_token,
          function=Guard.batch_done),
    Fault("guards that were undone are thought to stand", "if self._stale:", "if False:",
          tests.test_guards_rolled_back_with_a_batch_are_installed_by_the_next, function=Guard.batch_done),
    Fault("a claim puts back no guard", "await self._guard.claimed(", "0 and await self._guard.claimed(",
          tests.test_a_recreated_table_is_guarded_again_at_the_next_claim, function=PostgresResource.claim),
    Fault("a claim waits as long as a step", "{PATIENCE_MS}", "30000",
          tests.test_a_claim_does_not_wait_long_for_a_guard, function=Guard.claimed),
    Fault("parts of a table are not guarded", "UNION SELECT inhrelid", "UNION SELECT inhparent",
          tests.test_every_partition_of_a_table_is_guarded, texts=((postgres_guard, "READ_TABLES"),)),
    Fault("a trigger that sleeps is thought to watch", "pg_trigger.tgenabled NOT IN ('D', 'R')", "true",
          tests.test_a_table_that_cannot_be_guarded_is_named, texts=((postgres_guard, "READ_TABLES"),)),
    Fault("what was added up is added once more", "DELETE FROM fencepost.unfenced WHERE ctid",
          "UPDATE fencepost.unfenced SET low = low WHERE ctid",
          tests.test_counts_are_merged_without_loss, texts=((postgres_guard, "FOLD"),)),
    Fault("applications are told apart without end", "WHEN known.writers <", "WHEN 0 <",
          tests.test_counts_are_merged_without_loss, texts=((postgres_guard, "FOLD"),)),
    Fault("the format stays that of a version that would be refused",
          "await connection.execute(WRITE_FORMAT, FORMAT)", "pass",
          tests.test_an_older_version_cannot_open_a_guarded_ledger, function=Guard.step),
    Fault("a stale leader changes the mode", "rises = check_fence(", "rises = 0 and check_fence(",
          tests.test_only_the_fence_holder_changes_the_mode, function=PostgresResource._pass_fence),
    Fault("a clock that is ahead makes a step impossible", "max(now_ns - max(", "min(now_ns - max(",
          tests.test_another_program_may_present_a_token, function=check_step),
    Fault("long names are cut to the same one", "hashlib.sha256(resource.encode()).hexdigest()[:32]", "resource[:40]",
          tests.test_a_resource_with_a_long_name_has_guards_of_its_own, function=postgres_guard._trigger_name),
]  # fmt: skip


@pytest_asyncio.fixture
async def ledger(
    empty_postgres: PostgresServer, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> AsyncIterator[tests.Ledger]:
    """As the tests beside have it, with the fault's SQL from the start: it is in the tables that are made."""
    fault: Fault = request.param
    for module, name in fault.texts:
        text: str = getattr(module, name)
        assert fault.line in text, f"{name} has no {fault.line!r}"
        monkeypatch.setattr(module, name, text.replace(fault.line, fault.fault))
    made = tests.Ledger(empty_postgres, Dedupe.TABLE)
    await made.resource.open()
    await made.resource.claim(token(1), "n1")
    yield made
    await made.close()


@pytest.mark.parametrize(
    ("ledger", "fault"), [pytest.param(each, each, id=each.name) for each in FAULTS], indirect=["ledger"]
)
async def test_a_planted_fault_is_seen(ledger: tests.Ledger, fault: Fault, monkeypatch: pytest.MonkeyPatch) -> None:
    test = fault.test
    more = {"monkeypatch": monkeypatch} if "monkeypatch" in getattr(test, "__annotations__", {}) else {}
    place = nullcontext() if fault.function is None else planted(fault.function, fault.line, fault.fault)
    with place:
        try:
            await test(ledger, **more)
        except (Exception, pytest.fail.Exception):
            return  # Whatever the test notices, in its own way.
    pytest.fail(f"{test} does not see it")
