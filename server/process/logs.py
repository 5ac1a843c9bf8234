"""Logging of the command line's own processes: to stderr, pretty on a terminal, JSON lines otherwise."""

import atexit
import io
import logging
import sys
from typing import Any

import structlog
from structlog.typing import EventDict, Processor

from ...base.logs import LEVELS, Sink, current_route, get_logger, redirect
from ...base.values import printable
from .stderr import BackgroundWriter

EXIT_WAIT_S = 0.8
"""How long an exiting process waits for its remaining log lines to be read from stderr."""

_writer: BackgroundWriter | None = None


def configure_logging(level: str, *, colored: bool, server: bool = False) -> None:
    """Set up logging for this process. ``level`` is debug, info, warning or error.

    With ``server``, later writes to ``sys.stderr`` never block, even if nobody reads them. That includes ``logging``,
    warnings and the final error message.
    """
    global _writer
    processors = _processors(colored)

    def render(level: str, fields: Any) -> str:
        for processor in processors:
            fields = processor(None, level, fields)
        return f"{fields}\n"

    def write(level: str, fields: EventDict) -> None:
        sys.stderr.write(render(level, fields))

    if server and sys.stderr is sys.__stderr__:
        _writer = BackgroundWriter(2, lambda count: render("warning", {"event": "log_lines_dropped", "lines": count}))
        sys.stderr = io.TextIOWrapper(_writer, "utf-8", "backslashreplace", line_buffering=True)
        atexit.register(_writer.drain, EXIT_WAIT_S)
        # Use the last-resort handler, because a root handler would disable logging.basicConfig() in a user's module.
        logging.lastResort = _Libraries(logging.WARNING)
    _route(write, level, processors)


def set_log_level(level: str) -> None:
    """Change the level that :func:`configure_logging` has set."""
    sink, _ = current_route()
    _route(sink, level, structlog.get_config()["processors"])


def _route(sink: Sink | None, level: str, processors: list[Processor]) -> None:
    redirect(sink, level)
    # Configure structlog globally too, for users' effect handlers that get a logger from it.
    structlog.configure(
        processors=processors,
        wrapper_class=structlog.make_filtering_bound_logger(LEVELS[level]),
        logger_factory=structlog.WriteLoggerFactory(file=sys.stderr),
    )


def dropped_lines() -> int:
    """How many log lines were dropped because stderr was not read in time."""
    return 0 if _writer is None else _writer.dropped_lines


def _processors(colored: bool) -> list[Processor]:
    common: list[Processor] = [
        structlog.contextvars.merge_contextvars,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso", utc=True),
        structlog.processors.StackInfoRenderer(),
        structlog.processors.format_exc_info,
    ]
    if not sys.stderr.isatty():
        return [*common, structlog.processors.JSONRenderer()]
    # Use plain tracebacks, because the default formatter prints local variables, which may hold secrets.
    console = structlog.dev.ConsoleRenderer(colors=colored, exception_formatter=structlog.dev.plain_traceback)
    return [*common, _for_terminal, console]


def _for_terminal(_logger: Any, _method: str, event: EventDict) -> EventDict:
    """Leaves out empty fields, and escapes the others. Only a trace keeps its line breaks."""
    shown = {key: printable(each) if isinstance(each, str) else each for key, each in event.items() if each != ""}
    traces = shown.keys() & {"exception", "stack"}
    return shown | {key: "\n".join(map(printable, str(event[key]).split("\n"))) for key in traces}


class _Libraries(logging.Handler):
    """Writes the records of asyncio and other libraries in the format of our own events."""

    def emit(self, record: logging.LogRecord) -> None:
        log = get_logger(record.name)
        write = log.error if record.levelno >= logging.ERROR else log.warning
        try:
            message = record.getMessage()
            if record.name == "asyncio":  # Cut the message, because its rest shows arguments, results and exceptions.
                message = message.partition("\n")[0].partition("(")[0]
            write(message, logger=record.name, exc_info=record.exc_info)
        except Exception:  # The log record's arguments do not match its format string.
            self.handleError(record)
