"""Times the calls of one cell, in the process that makes them. Needs Linux.

As a program, it reads a job from stdin and prints the figures. It imports only the job's interface, so that no other
library counts towards the caller's memory.
"""

import asyncio
import importlib
import inspect
import json
import sys
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

WINDOW = 256
"""How many calls a program makes at the same time, if it has many."""
BATCH = 500
"""How many records or ids it puts into one request."""


class Job(NamedTuple):
    interface: str
    feature: str
    arguments: list[Any]
    """One for each call. If there are several, the first call only warms up."""
    folder: str
    endpoints: list[str]
    url: str
    nodes: list[int]
    """The process ids of the nodes, without one that is the caller."""


class Figures(NamedTuple):
    """The times are those of one call. The memory is the peak of the largest process."""

    wall_s: float
    caller_s: float
    nodes_s: float
    caller_bytes: int
    node_bytes: int

    @property
    def processor_s(self) -> float:
        return self.caller_s + self.nodes_s


class Interface:
    def __init__(self, job: Job) -> None:
        self.job = job

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[None]:
        yield

    def processor_s(self) -> float:
        return time.process_time()

    def peak_bytes(self) -> int:
        return peak_bytes(["self"])


def processor_s(processes: Iterable[int]) -> float:
    """This reads the clock of ``clock_getcpuclockid``, because /proc counts only hundredths of a second."""
    return sum(time.clock_gettime(~process << 3 | 2) for process in processes)


def peak_bytes(processes: Iterable[int | str]) -> int:
    texts = (Path(f"/proc/{process}/status").read_text() for process in processes)
    return max((int(text.partition("VmHWM:")[2].split()[0]) * 1024 for text in texts), default=0)


def forget_peaks(processes: Iterable[int | str]) -> None:
    for process in processes:
        Path(f"/proc/{process}/clear_refs").write_text("5")


async def timed(caller: Interface) -> tuple[Figures, list[Any]]:
    """The figures, and the answer of each call."""

    async def call(argument: Any) -> Any:
        answer = method(argument)
        return await answer if inspect.isawaitable(answer) else answer

    def clocks() -> tuple[float, ...]:
        return time.perf_counter(), caller.processor_s(), processor_s(job.nodes)

    job = caller.job
    method = getattr(caller, job.feature)
    async with caller.connected():
        answers = [await call(job.arguments[0])] if len(job.arguments) > 1 else []
        arguments = job.arguments[len(answers) :]
        forget_peaks(["self", *job.nodes])
        before = clocks()
        answers += [await call(argument) for argument in arguments]
        wall_s, caller_s, nodes_s = ((now - then) / len(arguments) for now, then in zip(clocks(), before, strict=True))
        return Figures(wall_s, caller_s, nodes_s, caller.peak_bytes(), peak_bytes(job.nodes)), answers


def caller_of(interface: str) -> type[Interface]:
    found: type[Interface] = importlib.import_module(f"benchmarks.interfaces.callers.{interface}").Caller
    return found


if __name__ == "__main__":
    given = Job(*json.load(sys.stdin))
    print(json.dumps(asyncio.run(timed(caller_of(given.interface)(given)))))
