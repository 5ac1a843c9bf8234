"""``before_activation``: a program that isolates the previous leader from a resource that cannot check tokens."""

import asyncio
import contextlib
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from ...base.errors import ResourceUnavailable
from ...base.settings import Kind, show
from .environment import inherited_environment

POLL_S = 0.02
OUTPUT_BYTES = 500
"""How much of a failed program's output is reported."""


@dataclass(frozen=True, slots=True)
class ActivationCommand:
    arguments: tuple[str, ...]
    folder: Path

    def is_installed(self) -> bool:
        program = self.arguments[0]
        return shutil.which(self.folder / program if "/" in program else program) is not None

    async def __call__(self, variables: Mapping[str, str], leading: Callable[[], bool]) -> None:
        """Run the program, and raise :class:`ResourceUnavailable` unless it exits with 0.

        The program runs only while ``leading()`` is true, because a deposed leader could isolate its own successor.
        """
        if not leading():
            raise _failure("was not started: this node has no contact with a majority")
        with tempfile.TemporaryFile() as output:
            process = self._start(variables, output.fileno())
            try:
                while process.poll() is None:
                    if not leading():
                        raise _failure("was killed: this node has no contact with a majority")
                    await asyncio.sleep(POLL_S)
            finally:
                if process.returncode != 0:
                    with contextlib.suppress(OSError, subprocess.TimeoutExpired):
                        os.killpg(process.pid, signal.SIGKILL)
                        process.wait(0.5)
            if process.returncode:
                output.seek(max(0, output.seek(0, os.SEEK_END) - OUTPUT_BYTES))
                tail = " ".join(output.read(OUTPUT_BYTES).decode(errors="replace").split())
                raise _failure(f"exited with {process.returncode}{tail and ': '}{tail}")

    def _start(self, variables: Mapping[str, str], output: int) -> subprocess.Popen[bytes]:
        try:
            return subprocess.Popen(
                self.arguments,
                cwd=self.folder,
                env={**inherited_environment(), **variables},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        except OSError as error:
            raise _failure(f"cannot be started: {error}") from error


def _failure(why: str) -> ResourceUnavailable:
    return ResourceUnavailable(f"before_activation {why}")


def _parse(value: Any, folder: Path) -> ActivationCommand:
    words = value if isinstance(value, list) else []
    if not words or not words[0] or not all(isinstance(word, str) and "\0" not in word for word in words):
        raise ValueError(f'{show(value)} is not a program and its arguments, such as ["./power-off", "--wait"]')
    return ActivationCommand(tuple(words), folder.absolute())


ACTIVATION_COMMAND = Kind("list of strings", _parse, text=False)
