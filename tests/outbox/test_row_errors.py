"""The kind of a refused row's error does not depend on the row's own text."""

import sqlite3
from contextlib import closing

import pytest

from fencepost.outbox.row_errors import AFTER_CANCELLATION, ROW_WAS_LOST, RowError, has_error, kind_of, stored_error


def kinds_in_sql(error):
    with closing(sqlite3.connect(":memory:")) as db:
        matches = f"SELECT {', '.join(map(has_error, RowError))} FROM (SELECT ? AS error)"
        return [kind for kind, found in zip(RowError, db.execute(matches, [error]).fetchone(), strict=True) if found]


@pytest.mark.parametrize("words", [AFTER_CANCELLATION, ROW_WAS_LOST, *RowError])
@pytest.mark.parametrize(
    ("code", "kind"),
    [*zip(RowError, RowError, strict=True), ("OPERATION_ID_REUSED", RowError.TAKEN_ID), ("COMMAND_INVALID", None)],
)
def test_an_id_with_our_own_words_changes_no_kind(code, kind, words):
    error = stored_error(code, f"operation id 'a {words}; b' belongs to another command")
    assert (kind_of(error), kinds_in_sql(error)) == (kind, [kind] if kind else [])


@pytest.mark.parametrize(
    ("words", "kind"),
    [
        ("cannot be used again after its cancellation", RowError.LATE),
        ("belongs to a command whose row the database has lost", RowError.LOST_ID),
    ],
)
def test_errors_that_release_0_9_0_has_stored_keep_their_kind(words, kind):
    error = f"OPERATION_ID_REUSED: operation id 'a' {words}; give the row a new operation_id"
    assert (kind_of(error), kinds_in_sql(error)) == (kind, [kind])
