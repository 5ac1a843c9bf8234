"""Runs other nodes while one is frozen, then resumes it."""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass
from typing import Generic, TypeVar

from .node import Call, Said, Word

Script = Callable[[], list[Said]]
T = TypeVar("T")


@dataclass
class Standing:
    """A node frozen in ``call``. With ``if_needed`` it is resumed only if it blocks the others."""

    resume: Callable[[], object]
    call: Call
    patience_s: float
    bound_s: float
    if_needed: bool = False

    def while_standing(self, script: Script) -> tuple[list[Said], Said]:
        """Run ``script`` and return its outcomes and the frozen call's outcome.

        The node resumes after at most ``patience_s``. A script that failed is then retried once.
        """
        running = Aside(script)
        said = running.wait(self.patience_s)
        if self.if_needed and said is not None and _all_done(said):
            return said, Said(Word.ENDED)
        self.resume()
        late = self.call.wait(self.bound_s)
        said = running.wait(self.bound_s * 3)
        if said is None:
            return [Said(Word.SILENT, why="it never finished")], late
        return (said if _all_done(said) else script()), late


def _all_done(said: list[Said]) -> bool:
    return all(each.word is Word.DONE for each in said)


class Aside(Generic[T]):
    """Runs a function on a daemon thread."""

    def __init__(self, work: Callable[[], T]) -> None:
        self._work = work
        self._found: T | None = None
        self._error: BaseException | None = None
        self._thread = threading.Thread(target=self._run, name="contract-aside", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        try:
            self._found = self._work()
        except BaseException as error:
            self._error = error

    def wait(self, bound_s: float) -> T | None:
        """Return the result, or None on timeout. Re-raises the function's exception."""
        self._thread.join(bound_s)
        if self._error is not None:
            raise self._error
        return self._found
