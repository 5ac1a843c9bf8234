"""The source of every logger in the package.

Each event goes to one place. A process that is ours (a node, the proxy, a simulation) takes it with :func:`redirect`.
Otherwise the host program decides: see :func:`_host_uses_structlog`. An unconfigured structlog is never used, because
it prints to stdout, with local variables.

To log an error, pass the exception itself as a field or as ``exc_info``, and not its text. It is then redacted here.
"""

import logging
import sys
from collections.abc import Callable
from typing import Any

import structlog
from structlog.typing import EventDict, FilteringBoundLogger

from .redaction import redacted, trace_of

Sink = Callable[[str, EventDict], None]
"""A function that receives each log event, as the name of its level and its fields."""

LEVELS = {name.lower(): number for name, number in logging.getLevelNamesMapping().items()}

_route: tuple[Sink | None, str] = (None, "debug")


def get_logger(name: str) -> FilteringBoundLogger:
    """A structlog logger that writes to the ``logging`` logger ``name``. Logging through it never raises."""
    wrapper: Any = structlog.make_filtering_bound_logger(logging.DEBUG)
    logger: FilteringBoundLogger = wrapper(logging.getLogger(name), [_emit], {})
    return logger


def redirect(sink: Sink | None, level: str = "debug") -> tuple[Sink | None, str]:
    """Send events of ``level`` and above to ``sink`` (None: to ``logging``). Returns the previous arguments."""
    global _route
    previous, _route = _route, (sink, level)
    return previous


def current_route() -> tuple[Sink | None, str]:
    """The arguments of the latest :func:`redirect`."""
    return _route


def _emit(logger: logging.Logger, level: str, fields: EventDict) -> EventDict:
    sink, lowest = _route
    if LEVELS[level] >= LEVELS[lowest]:
        _redact(fields)
        # Support structlog.testing.capture_logs, which our tests and users' tests use to read log events.
        for processor in structlog.get_config()["processors"]:
            if type(processor) is structlog.testing.LogCapture:
                processor(logger, level, fields)
        try:
            if sink is not None:
                sink(level, fields)
            elif _host_uses_structlog(logger):
                _to_structlog(logger, level, fields)
            elif logger.isEnabledFor(LEVELS[level]):
                _to_logging(logger, level, fields)
        except Exception:  # A broken handler or an unprintable field must not fail the code that logs.
            pass
    raise structlog.DropEvent


def _redact(fields: EventDict) -> None:
    """No exception is passed on, because handlers and error trackers would read its text and its local variables."""
    raised = fields.pop("exc_info", None)
    raised = sys.exception() if raised is True else raised[1] if isinstance(raised, tuple) else raised
    if isinstance(raised, BaseException):
        fields["exception"] = trace_of(raised)
    fields.update({name: redacted(each) for name, each in fields.items() if isinstance(each, BaseException)})


def _host_uses_structlog(logger: logging.Logger) -> bool:
    """Whether the application has configured structlog and has not added a handler to our ``logging`` loggers."""
    if not structlog.is_configured():
        return False
    while logger.parent is not None:
        if any(type(handler) is not logging.NullHandler for handler in logger.handlers):
            return False
        logger = logger.parent
    return True


def _to_structlog(logger: logging.Logger, level: str, fields: EventDict) -> None:
    getattr(structlog.get_logger(logger.name), level)(fields.pop("event", None), **fields)


def _to_logging(logger: logging.Logger, level: str, fields: EventDict) -> None:
    pairs = (f" {key}={value!r}" for key, value in fields.items() if key not in ("event", "exception"))
    trace = f"\n{fields['exception']}" if "exception" in fields else ""
    logger.log(LEVELS[level], f"{fields.get('event')}{''.join(pairs)}{trace}", extra={"fencepost": fields})
