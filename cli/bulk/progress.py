"""Progress of a bulk submission: a live display on a terminal, a line every few seconds otherwise."""

import asyncio
import os
import stat
import sys
from contextlib import AbstractAsyncContextManager, closing, nullcontext
from typing import IO

from ..app import in_background
from ..output import Renderer
from .formats import records
from .layout import Layout
from .summary import Fate, Summary

_REFRESH_S = 0.1
LINE_EVERY_S = 2.0


def progress_display(
    render: Renderer, summary: Summary, total: int | None, *, line_every_s: float = LINE_EVERY_S
) -> AbstractAsyncContextManager[object]:
    """Show the progress in ``summary`` on stderr until the ``async with`` block ends. Silent with ``-q``."""
    if render.quiet:
        return nullcontext()
    if sys.stderr.isatty() and not render.machine:
        return in_background(_on_terminal(render, summary, total))
    return in_background(_as_lines(render, summary, total, line_every_s))


def text(summary: Summary) -> str:
    named = [f"{summary.fates[fate]} {fate.words}" for fate in Fate if summary.fates[fate]]
    return ", ".join(named) or "nothing finished yet"


async def _as_lines(render: Renderer, summary: Summary, total: int | None, every_s: float) -> None:
    while True:
        await asyncio.sleep(every_s)
        of = f" of {total}" if total is not None else ""
        render.notice(
            f"{summary.fates.total()}{of} lines: {text(summary)}", kind="BulkProgress",
            ended=summary.fates.total(), total=total, **{fate.value: summary.fates[fate] for fate in Fate},
        )  # fmt: skip


async def _on_terminal(render: Renderer, summary: Summary, total: int | None) -> None:
    from rich.console import Console
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

    console = Console(stderr=True, no_color=not render.colored(sys.stderr))
    columns = (BarColumn(), MofNCompleteColumn(), TimeElapsedColumn(), TextColumn("{task.description}"))
    with Progress(*columns, console=console, auto_refresh=False) as progress:
        bar = progress.add_task("", total=total)
        try:
            while True:
                progress.update(bar, completed=summary.fates.total(), description=text(summary), refresh=True)
                await asyncio.sleep(_REFRESH_S)
        finally:
            progress.update(bar, completed=summary.fates.total(), description=text(summary), refresh=True)


def is_regular_file(stream: IO[bytes]) -> bool:
    try:
        return stat.S_ISREG(os.fstat(stream.fileno()).st_mode)
    except OSError, ValueError:
        return False


def count_records(stream: IO[bytes], id_field: str, encoding: str = "") -> int | None:
    """The number of records in a regular file. Returns None for a pipe, or if a record is unreadable or too large."""
    if not is_regular_file(stream):
        return None
    start, found = stream.tell(), 0
    try:
        with closing(records(stream, id_field, allow_sums=True, layout=Layout(encoding))) as read:
            for _, record in read:
                if not isinstance(record, str):
                    return None
                found += 1
    finally:
        stream.seek(start)
    return found
