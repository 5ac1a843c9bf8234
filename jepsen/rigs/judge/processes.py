"""Runs the product's programs with the product's interpreter, and restarts them as a supervisor would."""

import os
import signal
import subprocess
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path

from ..servers import TIMEOUT_S, child_command

RESTART_AFTER_S = 5.0
"""The least time between two starts of a process that ends by itself."""

_LACKS = """
from fencepost import Node
if not hasattr(Node, "release_cluster"):
    print("safe-defaults")
"""
_WRONG_CLOCK = """
import os, time
def time_ns(true=time.time_ns):
    return true() + ({offset_s} * 10**9 if os.path.exists("wrong-clock") else 0)
time.time_ns, time.time = time_ns, lambda: time_ns() / 1e9
"""


class Stuck(Exception):
    """A step of the manual has failed, so the run cannot go on."""


@dataclass(frozen=True)
class Product:
    python: str
    strict: bool = True
    """Whether ``check health --strict`` raises the alarm, or the plain check."""
    prelude: str = ""
    """Python that every server runs first. Tests plant faults with it."""

    @cached_property
    def lacks(self) -> list[str]:
        """The options of the shop and its operator that this release does not have."""
        return subprocess.check_output([self.python, "-I", "-c", _LACKS], text=True).split()


class Processes:
    """Use it from one thread only: a process ends with the thread that started it."""

    def __init__(self, product: Product, folder: Path, note: Callable[[str], None]) -> None:
        self.product, self.folder, self._note = product, folder, note
        self.environment = {
            name: value for name, value in os.environ.items() if not name.startswith(("FENCEPOST_", "PYTHON"))
        }
        self.programs: dict[str, list[str]] = {}
        """The module and arguments of each server."""
        self.own_variables: dict[str, dict[str, str]] = {}
        """The variables in which a server's environment differs from the common one."""
        self.clock_offsets_s: dict[str, int] = {}
        """For the next start of a server: how wrong its clock is while the file ``wrong-clock`` exists."""
        self.restarted: set[str] = set()
        """The servers whose latest start was the supervisor's, during the current event."""
        self._running: dict[str, subprocess.Popen[bytes]] = {}
        self._started_at: dict[str, float] = {}

    def run(self, *arguments: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run a module to its end. Raises :class:`Stuck` if it fails, unless ``check`` is false."""
        command = [self.product.python, "-m", *arguments]
        done = subprocess.run(command, cwd=self.folder, env=self.environment, input="", capture_output=True, text=True)
        if check and done.returncode:
            raise Stuck(f"{' '.join(arguments)} exits with {done.returncode}: {done.stdout}{done.stderr}")
        return done

    def start(self, *names: str) -> None:
        for name in names:
            module, *arguments = self.programs[name]
            clock = _WRONG_CLOCK.format(offset_s=self.clock_offsets_s[name]) if name in self.clock_offsets_s else ""
            source = f"{clock}\n{self.product.prelude}\nimport runpy\nrunpy.run_module({module!r}, run_name='__main__')"
            with (self.folder / f"{name}.log").open("ab") as log:
                self._running[name] = subprocess.Popen(
                    child_command([self.product.python, "-c", source, *arguments]),
                    cwd=self.folder,
                    env=self.environment | self.own_variables.get(name, {}),
                    stdin=subprocess.DEVNULL,
                    stdout=log,
                    stderr=log,
                    process_group=0,
                )
            self._started_at[name] = time.monotonic()
            self.restarted.discard(name)

    def signal(self, number: int, *names: str) -> None:
        for name in names:
            self._running[name].send_signal(number)

    def stop(self, *names: str, kill: bool = False) -> None:
        self.signal(signal.SIGKILL if kill else signal.SIGTERM, *names)
        for name in names:
            try:
                self._running[name].wait(TIMEOUT_S)
            except subprocess.TimeoutExpired:
                raise Stuck(f"{name} still runs {TIMEOUT_S:g} s after SIGTERM") from None
            del self._running[name]

    def close(self) -> None:
        self.stop(*self._running, kill=True)

    def name_of(self, pid: int) -> str | None:
        return next((name for name, process in self._running.items() if process.pid == pid), None)

    def supervise(self, seconds: float) -> None:
        """Let this time pass, and restart the servers that have ended by themselves."""
        end = time.monotonic() + seconds
        while (now := time.monotonic()) < end:
            for name, process in self._running.items():
                if process.poll() is not None and now > self._started_at[name] + RESTART_AFTER_S:
                    self._note(f"{name} has ended with {process.returncode}, and is restarted")
                    self.start(name)
                    self.restarted.add(name)
            time.sleep(min(0.2, end - now))

    def wait_until(self, holds: Callable[[], object], what: str) -> None:
        end = time.monotonic() + TIMEOUT_S
        while not holds():
            if time.monotonic() > end:
                raise Stuck(f"{what}: not within {TIMEOUT_S:g} s")
            self.supervise(0.2)
