"""Turns the errors of an application into text that can be stored, logged and sent to a caller."""

from __future__ import annotations

from ...base.errors import ProposalRejected, StorageCorrupt
from ...base.values import encodable


def name_entry(error: Exception, where: str) -> None:
    """What looks like damage may be caused by the entry itself, and then every node stops at it."""
    if isinstance(error, StorageCorrupt):
        error.message += f" ({where})"
        error.args = (error.message,)


def short_text(error: object) -> str:
    """An application's error message, made short and encodable."""
    return encodable(str(error), 1000)


def rejection_text(error: ProposalRejected) -> str:
    try:
        return short_text(error.message)
    except Exception:  # A subclass with an ``__init__`` of its own, such as a dataclass, has no message.
        return named(error)


def named(error: Exception) -> str:
    try:
        return f"{type(error).__name__}: {short_text(error)}"
    except Exception:  # Its ``__str__`` is the application's too.
        return type(error).__name__


def described(error: Exception) -> str:
    name, _, text = named(error).partition(": ")
    return f"{name}: {text!r}"
