"""Starts the processes of tests. Whatever a test leaves running is killed at its end."""

import asyncio
import os
import signal
import subprocess
from contextlib import ExitStack, contextmanager, suppress

WITHIN_S = 900
"""It only limits how long a failing test takes."""
PIPES = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)

LEFT_RUNNING = ExitStack()
"""``conftest.py`` closes it after each test."""


def run_process(command, *, exits=0, text=True, timeout=WITHIN_S, **options):
    """Run a command to its end, and capture the output that goes nowhere else. ``exits=None`` allows any status."""
    streams = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    done = subprocess.run(command, text=text, timeout=timeout, **streams | options)
    assert exits in (None, done.returncode), f"{command} exited with {done.returncode}:\n{done.stdout}\n{done.stderr}"
    return done


async def run_process_async(command, **options):
    return await asyncio.to_thread(run_process, command, **options)


@contextmanager
def started(command, *, log=None, ending=signal.SIGKILL, **options):
    """A process that gets the signal ``ending`` after the block. Its output is appended to the file ``log``.

    If it has a session of its own, its whole group is killed afterwards.
    """
    with _streams(log) as streams:
        process = subprocess.Popen(command, **streams | options)
    try:
        yield process
    finally:
        process.send_signal(ending)
        try:
            process.wait(WITHIN_S)
        finally:
            if options.get("start_new_session"):
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)
            with suppress(BrokenPipeError), process:
                process.kill()


def start_process(command, **options):
    """Like ``started``, until the end of the test."""
    return LEFT_RUNNING.enter_context(started(command, **options))


async def start_process_async(command, *, log=None, **options):
    """Like ``start_process``, with asyncio's streams. A passing test waits for it or calls ``kill_async``."""
    with _streams(log) as streams:
        process = await asyncio.create_subprocess_exec(*command, **streams | options)
    LEFT_RUNNING.callback(_kill, process)
    return process


async def kill_async(process):
    _kill(process)
    await process.communicate()


def _kill(process):
    if process.returncode is None:
        with suppress(ProcessLookupError):
            process.kill()


@contextmanager
def _streams(log):
    if log is None:
        yield {}
    else:
        with open(log, "ab") as file:
            yield {"stdout": file, "stderr": file}
