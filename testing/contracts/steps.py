"""Freezes a node between two lines of the user's code, then resumes or crashes it.

Trying every line finds races between a check and a write. A step is one line trace event, so a transaction that runs
entirely in a server is a single step.
"""

import dis
import os
import sysconfig
import threading
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from types import CodeType, FrameType
from typing import Any

_INSTALLED = tuple(
    {os.path.realpath(sysconfig.get_path(name)) for name in ("stdlib", "platstdlib", "purelib", "platlib")}
)
# The paths of fencepost's own code. Each is resolved separately, because in a source checkout the subpackages are
# symbolic links.
_OURS = tuple(os.path.realpath(each) + os.sep for each in Path(__file__).parents[2].iterdir())


class Ended(BaseException):
    """Simulates a crash. ``except Exception`` does not catch it."""


class Files:
    """The files in which a node can be frozen between lines: the user's code, and the extra paths in ``besides``."""

    def __init__(self, besides: Iterable[Path | str]) -> None:
        self._besides = tuple(os.path.realpath(each) for each in besides)
        self.hold = cache(self._judge)

    def _judge(self, file: str) -> bool:
        if file.startswith("<"):
            return False
        path = os.path.realpath(file)
        if any(path == each or path.startswith(each + os.sep) for each in self._besides):
            return True
        return not path.startswith(_INSTALLED) and not (path + os.sep).startswith(_OURS)


@cache
def _exits(code: CodeType) -> frozenset[int]:
    """Bytecode offsets at which a ``with`` block calls ``__exit__(None, None, None)``."""
    steps = list(dis.get_instructions(code))
    found = set()
    for place in range(len(steps) - 3):
        nones, call = steps[place : place + 3], steps[place + 3]
        if call.opname == "CALL" and all(each.argrepr == "None" for each in nones):
            # Include the two preceding instructions: if the block ends in ``return``, they save the returned value.
            found |= {each.offset for each in (steps[max(0, place - 2) : place + 1])}
    return frozenset(found)


class Stepper:
    """Counts the lines (*steps*) that one node's threads execute after ``arm``, and freezes the node before a chosen
    line.
    """

    def __init__(self, files: Files) -> None:
        self._files = files
        self._lock = threading.Lock()
        self._go = threading.Event()
        self._armed = False
        self._stop_before = 0
        self.stopped = False
        self._error: type[BaseException] | None = None
        self.crashed = False
        self.steps = 0
        self.place = ""
        """Where the node is frozen, as ``file:line``."""
        self.may_end = True
        """Whether a crash may be injected here. False while a ``with`` block exits, because an error there would skip
        ``__exit__`` and leak locks, which a real fault would not do.
        """
        self.halted = threading.Event()
        """Set when the node freezes. A caller may replace this event with one that it already waits for."""

    def arm(self, stop_before: int = 0) -> None:
        """Restart the count, and freeze before step ``stop_before`` (0: never)."""
        with self._lock:
            self.steps, self._stop_before, self._armed = 0, stop_before, True

    def disarm(self) -> None:
        with self._lock:
            self._armed = False

    def wake(self, error: type[BaseException] | None = None) -> None:
        """Resume a frozen node, raising ``error`` in it if given."""
        with self._lock:
            self._armed = False
            self._error = error if self.stopped else None
        self._go.set()

    def trace(self, frame: FrameType, event: str, argument: Any) -> Any:
        """The trace function that each of the node's threads passes to ``sys.settrace``."""
        return self._trace_lines if self._files.hold(frame.f_code.co_filename) else None

    def _trace_lines(self, frame: FrameType, event: str, argument: Any) -> Any:
        if event == "line" and self._armed:
            self._step(frame)
        return self._trace_lines

    def _step(self, frame: FrameType) -> None:
        with self._lock:
            if not self._armed:
                return
            if not self.stopped:
                self.steps += 1
                if self.steps == self._stop_before:
                    self.stopped = True
                    self.may_end = frame.f_lasti not in _exits(frame.f_code)
                    self.place = f"{os.path.basename(frame.f_code.co_filename)}:{frame.f_lineno}"
                    self.halted.set()
            stopped = self.stopped
        if stopped:
            # All threads of the node freeze, each before its next step.
            self._go.wait()
            if self._error is not None:
                self.crashed = True
                raise self._error
