"""What is left of an error for logs and findings."""

import errno
import logging
import sqlite3

import pytest
from structlog.testing import capture_logs

from fencepost import Permanent
from fencepost.base.errors import ResourceUnavailable
from fencepost.base.logs import get_logger
from fencepost.base.redaction import GROUP_MEMBERS_MAX, TEXT_LENGTH_MAX, Quoted, code_in, redacted, trace_of
from fencepost.server.process.logs import _Libraries

SECRET = "DE89 3704 0044 0532 0130 00"


def outage(message, cause):
    error = ResourceUnavailable(message)
    error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("", ""),
        (f"the credentials are refused: HTTP 401: {SECRET}", "HTTP 401"),
        (f"its payload was not decoded: ValidationError: {SECRET}", "ValidationError"),
        (f"NOT_FOUND: {SECRET}", "NOT_FOUND"),
        (f"UNIQUE constraint failed: {SECRET}", "UNIQUE constraint failed"),
        ("an attempt may have been applied, and the resource would not recognise a repeat", "may have been applied"),
        ("SMITH: no funds", "withheld"),
        ("Smith: no funds", "withheld"),
    ],
)
def test_only_known_forms_are_taken_from_a_stored_text(text, code):
    assert code_in(text) == code


@pytest.mark.parametrize(
    ("error", "left"),
    [
        (ValueError(SECRET), "ValueError"),
        (Permanent(SECRET), "Permanent"),
        (FileNotFoundError(errno.ENOENT, "gone", SECRET), "FileNotFoundError (No such file or directory)"),
        (OSError(10**30, "odd", SECRET), "OSError"),
        (
            outage(f"db fails: KeyError: {SECRET}; retrying", ValueError(SECRET)),
            "db fails: KeyError: ValueError; retrying",
        ),
        (outage(f"db fails: ValueError: {SECRET[:20]}...", ValueError(SECRET)), "db fails: ValueError"),
        (outage(f"db says HTTP 503: {SECRET}", Quoted(f"HTTP 503: {SECRET}")), "db says HTTP 503"),
        (outage("db: [Errno 111] refused", ConnectionRefusedError(111, "refused")), "db: [Errno 111] refused"),
        (ResourceUnavailable("x" * 2000), "x" * TEXT_LENGTH_MAX),
    ],
)
def test_our_words_and_those_of_the_system_are_kept(error, left):
    assert redacted(error) == left


def test_sqlite_errors_keep_their_code():
    database = sqlite3.connect(":memory:")
    with pytest.raises(sqlite3.Error) as raised:
        database.execute("SELECT json_extract('1', ?)", [SECRET])
    database.close()
    assert redacted(raised.value) == "OperationalError (SQLITE_ERROR)"


def test_a_trace_ends_despite_a_cycle_and_a_large_group():
    group = ExceptionGroup(SECRET, [KeyError(SECRET)] * 100)
    group.__cause__ = outage(SECRET, group)
    trace = trace_of(group)
    assert (trace.count("KeyError"), trace.count("ResourceUnavailable")) == (GROUP_MEMBERS_MAX, 1)
    assert SECRET not in trace


def test_no_exception_and_none_of_its_text_leaves_a_logger():
    with capture_logs() as events:
        try:
            int(SECRET)
        except ValueError as error:
            get_logger("fencepost.test").exception("failed", error=error)
            message = f"Task exception was never retrieved\nfuture: <Task exception={error!r}>"
            _Libraries().emit(
                logging.LogRecord("asyncio", logging.ERROR, "", 0, message, (), (ValueError, error, None))
            )
    assert [each["event"] for each in events] == ["failed", "Task exception was never retrieved"]
    assert all(each["exception"].endswith("ValueError") and "int(SECRET)" in each["exception"] for each in events)
    assert SECRET not in repr(events)
