"""Keeps the tracebacks of handlers that failed in this process, until the ending of their command is logged.

A traceback is too large for the replicated log. It is kept as text, because an exception would keep its frames, and
with them all of the handler's local variables.
"""

from collections import OrderedDict
from contextlib import suppress

from ..base.redaction import trace_of

TRACEBACKS_KEPT = 256
TRACEBACK_LENGTH_MAX = 8192

# Several threads use this without a lock, which a fork could inherit while it is held. Each single operation is atomic.
_tracebacks: OrderedDict[str, str] = OrderedDict()


def remember(operation_id: str, error: BaseException) -> None:
    """Replace the command's traceback with that of ``error``. Callable from any thread."""
    take(operation_id)
    with suppress(Exception):  # Formatting runs the user's code, which must not change the outcome of the call.
        _tracebacks[operation_id] = trace_of(error)[-TRACEBACK_LENGTH_MAX:]
        if len(_tracebacks) > TRACEBACKS_KEPT:
            _tracebacks.popitem(last=False)


def is_logged(attempt: int) -> bool:
    """Whether to log this attempt's traceback. A day of retries would otherwise repeat it thousands of times."""
    return attempt <= 10 or attempt % 100 == 0


def take(operation_id: str) -> str:
    """Return and forget the command's last traceback. It is empty if this process has none."""
    return _tracebacks.pop(operation_id, "")
