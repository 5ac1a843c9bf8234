"""Planted bugs in how a resource's ledger of applied commands answers queries and prunes old records."""

from __future__ import annotations

from .....resources.common import pruning, query
from .....resources.common.claim import Claim
from ..mutant import caught_by_tests

_mutant = caught_by_tests("resource", "tests/resources")

MUTANTS = (
    _mutant(
        "a deposed leader's query is answered",
        query.still_holds,
        "check_fence(resource, stored, cluster, claimed, holder)",
        "pass",
        "test_contract.py::TestSqlite::test_a_former_holders_query_is_refused_as_stale",
    ),
    _mutant(
        "a query ignores the command's digest",
        query.answer,
        "if known is not None and known.digest == attempt.digest:",
        "if known:",
        "test_contract.py::TestSqlite::test_a_query_does_not_mistake_another_command_with_the_same_id_for_the_queried_one",
    ),
    _mutant(
        "a query ignores which records were pruned",
        query.answer,
        "and attempt.index > forgotten[1]",
        "",
        "test_old_operations.py::test_a_file_resource_forgets_old_operations",
    ),
    _mutant(
        "a query compares indexes across incarnations",
        query.answer,
        "claimed.incarnation == FIRST_INCARNATION and ",
        "",
        "test_old_operations.py::test_a_file_resource_forgets_old_operations",
    ),
    _mutant(
        "the holder check of a query is inverted",
        Claim.held,
        "still_holds(",
        "not still_holds(",
        "test_old_operations.py::test_a_file_resource_forgets_old_operations",
    ),
    _mutant(
        "pruning removes the record at the bound",
        pruning.choose_pruned,
        "row.index < below",
        "row.index <= below",
        "test_pruning.py::test_sqlite_prunes_the_rows_of_forgotten_operations",
    ),
    _mutant(
        "pruning removes the newest record",
        pruning.choose_pruned,
        " and row.accepted < newest",
        "",
        "test_pruning.py::test_sqlite_prunes_the_rows_of_forgotten_operations",
    ),
    _mutant(
        "pruning passes a record that must stay",
        pruning.choose_pruned,
        "end = stays - 1 if stays else",
        "end =",
        "test_pruning.py::test_sqlite_prunes_the_rows_of_forgotten_operations",
    ),
    _mutant(
        "pruning removes records that belong to others",
        pruning.choose_pruned,
        "if row.ours and row.index",
        "if row.index",
        "test_pruning.py::test_sqlite_prunes_the_rows_of_forgotten_operations",
    ),
    _mutant(
        "pruning removes records of another incarnation",
        pruning.choose_pruned,
        "if row.ours and row.index",
        "if row.index",
        "test_pruning.py::test_sqlite_pruning_respects_the_fence_and_the_incarnation",
    ),
)
