"""What logs, spans, findings and probes may say of an error (docs/security.md).

The text of a target's or an application's error can quote a payload, a result or a row, so it is only for callers with
the right ``read``. Everybody else gets its class or code, and the place where it was raised.
"""

import errno
import os
import re
import traceback
from collections.abc import Iterator

from .errors import FencepostError, all_errors
from .foreign import is_instance
from .values import encodable

TEXT_LENGTH_MAX = 1000
GROUP_MEMBERS_MAX = 15
WITHHELD = "withheld"
"""Stands for a text in which no code was found."""

_QUOTE_START = 16
"""A shortened or reformatted quotation is recognised by so many of its first characters."""
_CARRY_DATA = (
    "Quoted", "Permanent", "Retryable", "ProposalRejected", "ProposalAbandoned", "CommandFailed", "CommandInvalid",
    "ResultLost", "InvalidValue", "NotReplayed", "BatchLost",
)  # fmt: skip
"""Our own errors whose text comes from the application, or quotes its data."""
_SYSTEM_MODULES = ("builtins", "socket", "ssl", "aiohttp")
_OWN_CODE = re.compile(r"[A-Z_]+(?=: )")
_CODES = (
    re.compile(r"\bHTTP [1-5]\d\d\b"),
    re.compile(r"(?:^|(?<=: )|(?<=raised ))[A-Z][A-Za-z]{0,40}(?:Error|Exception|Timeout|Violation)(?=:|$)"),
    re.compile(
        r"(?:UNIQUE|CHECK|NOT NULL|FOREIGN KEY) constraint failed|no such (?:table|column)|database is locked"
        r"|violates (?:unique|check|not-null|foreign key) constraint|deadlock detected|permission denied|does not exist"
        r"|invalid input|the credentials are refused|cannot be reached|no worker answers|no answer|no acknowledgement"
        r"|timed out|deadline|LANE_SUPERSEDED"
    ),
    re.compile(r"may (?:have been|be partly) applied"),
)


class Quoted(Exception):
    """A text from outside that came without an exception. An error that quotes it is raised from this."""


def code_in(text: str) -> str:
    """The status, code or class in the stored text of an error, such as a command's. Never empty, unless that is.

    Nothing tells who wrote which part of such a text, so only words of a known form are taken from it.
    """
    if (own := _OWN_CODE.match(text)) and own[0] in all_errors():
        return own[0]
    return next((found[0] for each in _CODES if (found := each.search(text))), text and WITHHELD)


def class_in(text: str) -> str:
    """The part before the message, of a text that we have made as ``Class: message``."""
    return text.partition(": ")[0]


def redacted(error: BaseException) -> str:
    """The message of one of our errors, with codes in place of the errors that it quotes. Of others, only the code."""
    if not _is_safe(error):
        return _code_of(error)
    text = _text_of(error) or type(error).__name__
    for cause in _chain(error):
        if _is_safe(cause) or not (quote := _text_of(cause).strip()):
            continue
        name, code = type(cause).__name__, _code_of(cause)
        if quote in text:
            text = text.replace(f"{name}: {quote}", quote).replace(quote, code)
        elif (start := text.find(quote.splitlines()[0][:_QUOTE_START])) >= 0:
            text = text[:start].removesuffix(f"{name}: ") + code
    return encodable(text, TEXT_LENGTH_MAX)


def trace_of(error: BaseException) -> str:
    """A traceback with its causes, but without messages, notes and local variables."""
    return "\n\nThat led to:\n\n".join(map(_frames_of, reversed(list(_chain(error, shown_only=True)))))


def _frames_of(error: BaseException) -> str:
    frames = "".join(traceback.format_tb(error.__traceback__))
    text = f"{frames and 'Traceback (most recent call last):'}\n{frames}{_code_of(error)}".lstrip()
    members = error.exceptions[:GROUP_MEMBERS_MAX] if isinstance(error, BaseExceptionGroup) else ()
    return "\n\nIt contains:\n\n".join([text, *map(_frames_of, members)])


def _chain(error: BaseException | None, *, shown_only: bool = False) -> Iterator[BaseException]:
    seen: set[int] = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        yield error
        context = None if shown_only and error.__suppress_context__ else error.__context__
        error = context if error.__cause__ is None else error.__cause__


def _is_safe(error: BaseException) -> bool:
    """Whether fencepost or the system has worded the error. A file's name may come from a payload."""
    if isinstance(error, ImportError):  # It names only code.
        return True
    package = type(error).__module__.partition(".")[0]
    if isinstance(error, OSError) and package in _SYSTEM_MODULES:
        return isinstance(error.errno, int) and error.filename is None
    is_ours = isinstance(error, FencepostError) or package == "fencepost"
    return is_ours and not is_instance(error, "fencepost", *_CARRY_DATA)


def _code_of(error: BaseException) -> str:
    if isinstance(error, Quoted):
        return code_in(str(error))
    name = type(error).__name__
    if isinstance(error, OSError) and type(error).__module__ == "builtins" and error.errno in list(errno.errorcode):
        return f"{name} ({os.strerror(error.errno)})"
    # SQLite's errors keep their code in the instance. No property is read, because that would run foreign code.
    code = vars(error).get("sqlite_errorname")
    return f"{name} ({code})" if code else name


def _text_of(error: BaseException) -> str:
    try:
        return str(error)
    except Exception:  # Its ``__str__`` may be the application's.
        return ""
