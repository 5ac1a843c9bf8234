"""The demo's output: the narration, and on a terminal a live view of the cluster."""

import textwrap
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext

from rich.console import Console, RenderableType
from rich.live import Live

from ...base.values import printable
from ..output import Renderer

WIDTH = 96
PROBLEMS_SHOWN = 5


class Narrator:
    """Prints plain lines through ``write``, or styled ones on ``console``."""

    def __init__(self, write: Callable[[str], None], console: Console | None = None) -> None:
        self._write = write
        self._console = console
        self._acts = 0
        self._started = time.monotonic()

    def act(self, title: str) -> None:
        self._acts += 1
        self._print("")
        self._print(f"{self._acts}  {title}", "bold")

    def say(self, text: str) -> None:
        """Explain what is about to happen."""
        self._wrap("   ", text, "dim")

    def fact(self, text: str) -> None:
        """Report an observation, with its time."""
        self._wrap(f"   {time.monotonic() - self._started:5.1f} s  ", text)

    def rows(self, rows: Sequence[tuple[str, str, str]]) -> None:
        widths = [max(len(row[at]) for row in rows) for at in range(2)]
        for name, figure, meaning in rows:
            self._print(f"            {name:<{widths[0]}}  {figure:>{widths[1]}}  {meaning}".rstrip())

    def finding(self, claim: str, problems: Sequence[str]) -> None:
        self._wrap("   FAILS  " if problems else "   holds  ", claim, "bold red" if problems else "green")
        if len(problems) > PROBLEMS_SHOWN:
            problems = [*problems[:PROBLEMS_SHOWN], f"and {len(problems) - PROBLEMS_SHOWN} more"]
        for problem in problems:
            self._wrap("          - ", problem, "bold red")

    def verdict(self, text: str, *, good: bool) -> None:
        self._print("")
        self._wrap("", f"verdict: {text}", "bold green" if good else "bold red")

    def commands(self, title: str, rows: Sequence[tuple[str, str]]) -> None:
        self._print("")
        self._print(title, "bold")
        width = max(len(command) for command, _ in rows)
        for command, purpose in rows:
            self._print(f"   {command:<{width}}   {purpose}".rstrip())

    def live(self, draw: Callable[[], RenderableType]) -> AbstractContextManager[object]:
        if self._console is None:
            return nullcontext()
        return Live(get_renderable=draw, console=self._console, refresh_per_second=8, transient=True)

    def _wrap(self, prefix: str, text: str, style: str | None = None) -> None:
        for line in textwrap.wrap(text, WIDTH, initial_indent=prefix, subsequent_indent=" " * len(prefix)):
            self._print(line, style)

    def _print(self, text: str, style: str | None = None) -> None:
        if self._console is None:
            self._write(text)
        else:
            self._console.print(printable(text), style=style, highlight=False, soft_wrap=True)


def narrator_for(render: Renderer, plain: bool) -> Narrator:
    if render.machine:  # stdout is reserved for the JSON result
        return Narrator(render.notice)
    return Narrator(render.line, None if plain else render.console())
