"""Turns the errors of an application into text that can be stored and sent to a caller."""

from ...base.errors import ProposalRejected, StorageCorrupt
from ...base.values import encodable


def name_entry(error: Exception, where: str) -> None:
    """Add the entry to a report of damage, because the entry itself may be the cause and stop every node."""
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
    except Exception:  # The application's ``__str__`` may raise too.
        return type(error).__name__
