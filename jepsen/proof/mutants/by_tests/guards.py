"""Faults in the triggers that guard the tables of a PostgreSQL database."""

from __future__ import annotations

from .....resources.common.modes import check_step
from .....resources.postgres import guard as postgres_guard
from .....resources.postgres import ledger_connection as postgres_connection
from .....resources.postgres import tables
from .....resources.postgres.adapter import PostgresResource
from .....resources.postgres.guard import Guard
from ..mutant import Constant, caught_by_tests

_mutant = caught_by_tests("resource", "tests/resources/postgres")

MUTANTS = (
    _mutant(
        "a statement is not counted",
        postgres_guard._trigger,
        "INSERT OR UPDATE OR DELETE OR TRUNCATE",
        "INSERT OR UPDATE OR DELETE",
        "test_guard.py::test_observe_mode_allows_and_counts_each_statement_without_a_token",
    ),
    _mutant(
        "any pass is good",
        postgres_guard._trigger,
        "IS DISTINCT FROM pg_catalog.txid_current()::text",
        "IS NULL",
        "test_guard.py::test_enforce_mode_refuses_only_writes_without_a_token",
    ),
    _mutant(
        "our own writes show nothing",
        Constant(tables, "LOCK_FENCE"),
        ", set_config('fencepost.pass', txid_current()::text, true)",
        "",
        "test_guard.py::test_enforce_mode_refuses_only_writes_without_a_token",
        copy=Constant(tables, "LOCK_FENCE_WITHOUT_LOOKUP"),
    ),
    _mutant(
        "the first write of all shows nothing",
        Constant(tables, "FIRST_FENCE"),
        " RETURNING set_config('fencepost.pass', txid_current()::text, true)",
        "",
        "test_guard.py::test_two_resources_of_one_database_may_write_to_the_same_table",
    ),
    _mutant(
        "a guard runs with the rights of whoever writes",
        Constant(postgres_guard, "SCHEMA"),
        "CREATE FUNCTION fencepost.guard() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER",
        "CREATE FUNCTION fencepost.guard() RETURNS trigger LANGUAGE plpgsql",
        "test_guard.py::test_a_writer_needs_no_privileges_on_the_guards_tables",
        copy=Constant(postgres_connection, "GUARD_SCHEMA"),
    ),
    _mutant(
        "the mode is read where an old snapshot shows an old one",
        Constant(postgres_guard, "SCHEMA"),
        "IF TG_ARGV[1] = 'observe' THEN",
        "IF 'observe' = (SELECT mode FROM fencepost.modes WHERE modes.resource = TG_ARGV[0]) THEN",
        "test_guard.py::test_a_write_in_progress_during_the_mode_change_is_counted",
        copy=Constant(postgres_connection, "GUARD_SCHEMA"),
    ),
    _mutant(
        "the counts are read before the last writer has ended",
        Guard.step,
        "await self._count(connection)",
        "pass",
        "test_guard.py::test_a_concurrent_write_without_a_token_prevents_a_change_of_fence_mode",
    ),
    _mutant(
        "a token is compared without a lock",
        Constant(postgres_guard, "SCHEMA"),
        " FOR UPDATE",
        "",
        "test_guard.py::test_a_claim_waits_for_a_transaction_that_presented_a_token",
        copy=Constant(postgres_connection, "GUARD_SCHEMA"),
    ),
    _mutant(
        "any token is as good as the one accepted",
        Constant(postgres_guard, "SCHEMA"),
        "AND fence.term = $4",
        "",
        "test_guard.py::test_another_program_may_present_a_token",
        copy=Constant(postgres_connection, "GUARD_SCHEMA"),
    ),
    _mutant(
        "any cluster's token is",
        Constant(postgres_guard, "SCHEMA"),
        "AND fence.cluster = $2",
        "",
        "test_guard.py::test_another_program_may_present_a_token",
        copy=Constant(postgres_connection, "GUARD_SCHEMA"),
    ),
    _mutant(
        "who stands still with a shown token is not ended",
        Constant(postgres_guard, "SCHEMA"),
        "'2s', true",
        "'0', true",
        "test_guard.py::test_a_claim_waits_for_a_transaction_that_presented_a_token",
        copy=Constant(postgres_connection, "GUARD_SCHEMA"),
    ),
    _mutant(
        "the latch opens",
        Constant(postgres_guard, "SCHEMA"),
        "IF TG_OP = 'UPDATE' THEN",
        "IF TG_OP = 'UPDATE' THEN RETURN NEW;",
        "test_guard.py::test_the_fence_mode_advances_one_step_at_a_time_and_never_back",
        copy=Constant(postgres_connection, "GUARD_SCHEMA"),
    ),
    _mutant(
        "all modes may be taken away",
        Constant(postgres_guard, "SCHEMA"),
        "CREATE TRIGGER latch_all BEFORE TRUNCATE ON fencepost.modes",
        "-- ",
        "test_guard.py::test_the_fence_mode_advances_one_step_at_a_time_and_never_back",
        copy=Constant(postgres_connection, "GUARD_SCHEMA"),
    ),
    _mutant(
        "triggers of the application are not followed",
        Guard.batch_done,
        "if not written <= self._tables:",
        "if False:",
        "test_guard.py::test_observe_mode_allows_and_counts_each_statement_without_a_token",
    ),
    _mutant(
        "guards that were undone are thought to stand",
        Guard.batch_done,
        "if self._stale:",
        "if False:",
        "test_guard.py::test_guards_rolled_back_with_a_batch_are_installed_by_the_next",
    ),
    _mutant(
        "a claim puts back no guard",
        PostgresResource.claim,
        "await self._guard.claimed(",
        "0 and await self._guard.claimed(",
        "test_guard.py::test_a_recreated_table_is_guarded_again_at_the_next_claim",
    ),
    _mutant(
        "a claim waits as long as a step",
        Guard.claimed,
        "{PATIENCE_MS}",
        "30000",
        "test_guard.py::test_a_claim_does_not_wait_long_for_the_lock_needed_to_guard_a_table",
    ),
    _mutant(
        "parts of a table are not guarded",
        Constant(postgres_guard, "READ_TABLES"),
        "UNION SELECT inhrelid",
        "UNION SELECT inhparent",
        "test_guard.py::test_every_partition_of_a_table_is_guarded",
    ),
    _mutant(
        "a trigger that sleeps is thought to watch",
        Constant(postgres_guard, "READ_TABLES"),
        "pg_trigger.tgenabled NOT IN ('D', 'R')",
        "true",
        "test_guard.py::test_a_table_that_cannot_be_guarded_is_named",
    ),
    _mutant(
        "what was added up is added once more",
        Constant(postgres_guard, "FOLD"),
        "DELETE FROM fencepost.unfenced WHERE ctid",
        "UPDATE fencepost.unfenced SET low = low WHERE ctid",
        "test_guard.py::test_counts_of_writes_without_a_token_are_merged_without_loss",
    ),
    _mutant(
        "applications are told apart without end",
        Constant(postgres_guard, "FOLD"),
        "WHEN known.writers <",
        "WHEN 0 <",
        "test_guard.py::test_counts_of_writes_without_a_token_are_merged_without_loss",
    ),
    _mutant(
        "the format stays that of a version that would be refused",
        Guard.step,
        "await connection.execute(WRITE_FORMAT, FORMAT)",
        "pass",
        "test_guard.py::test_an_older_version_cannot_open_a_guarded_ledger",
    ),
    _mutant(
        "a stale leader changes the mode",
        PostgresResource._pass_fence,
        "rises = check_fence(",
        "rises = 0 and check_fence(",
        "test_guard.py::test_only_the_fence_holder_can_change_the_fence_mode",
    ),
    _mutant(
        "a clock that is ahead makes a step impossible",
        check_step,
        "max(now_ns - max(",
        "min(now_ns - max(",
        "test_guard.py::test_another_program_may_present_a_token",
    ),
    _mutant(
        "long names are cut to the same one",
        postgres_guard._trigger_name,
        "hashlib.sha256(resource.encode()).hexdigest()[:32]",
        "resource[:40]",
        "test_guard.py::test_a_resource_with_a_long_name_has_guards_of_its_own",
    ),
)
