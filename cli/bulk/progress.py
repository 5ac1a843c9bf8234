"""Progress of a bulk submission: a live display on a terminal, a line every few seconds otherwise."""

import asyncio
from contextlib import AbstractAsyncContextManager, nullcontext

lazy from rich.console import Console
lazy from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from ..app import in_background
from ..output import Renderer
from .summary import Fate, Summary

_REFRESH_S = 0.1
LINE_EVERY_S = 2.0


def progress_display(
    render: Renderer, summary: Summary, total: int | None, *, line_every_s: float = LINE_EVERY_S
) -> AbstractAsyncContextManager[object]:
    """Show the progress in ``summary`` on stderr until the ``async with`` block ends. Silent with ``-q``."""
    if render.quiet:
        return nullcontext()
    if console := render.console(stderr=True):
        return in_background(_on_terminal(console, summary, total))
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


async def _on_terminal(console: Console, summary: Summary, total: int | None) -> None:
    columns = (BarColumn(), MofNCompleteColumn(), TimeElapsedColumn(), TextColumn("{task.description}", markup=False))
    with Progress(*columns, console=console, auto_refresh=False) as progress:
        bar = progress.add_task("", total=total)
        try:
            while True:
                progress.update(bar, completed=summary.fates.total(), description=text(summary), refresh=True)
                await asyncio.sleep(_REFRESH_S)
        finally:
            progress.update(bar, completed=summary.fates.total(), description=text(summary), refresh=True)
