"""Runs a child program in its own process group for as long as a lease is held.

The child must be dead before the lease can pass to another holder, even if this process is killed or frozen. So a
separate watchdog process (watchdog.py) ends the group. This process tells the watchdog over a pipe which groups to
watch, and sends a new deadline after each renewal of the lease.
"""

import asyncio
import contextlib
import errno
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Sequence
from typing import IO

from ...base.errors import FencepostError, LeaseLost
from ...resources.common.environment import inherited_environment
from ...sources.guards.tokens import VARIABLES, token_fields
from . import watchdog
from .terminal import child_stopped, offer_terminal, reclaim_terminal
from .watchdog import EXIT_POLL_S, POLL_S, descendant_groups, has_members, now_s, signal_group
lazy from ...client.holder import Leader

GRACE_SHARE = 0.75
"""The time between SIGTERM and SIGKILL, as a fraction of the lease's safety margin."""


class NotStarted(Exception):
    """The child program cannot be executed. The exit code is the one that a shell would give."""

    def __init__(self, program: str, error: OSError) -> None:
        super().__init__(f"cannot execute {program!r}: {error.strerror}")
        self.exit_code = 127 if isinstance(error, FileNotFoundError) else 126


class Child:
    """One run of the program that is executed while the lease is held."""

    def __init__(self, command: Sequence[str], leader: Leader, linger_s: float) -> None:
        self._command = command
        self._leader = leader
        self._grace_s = leader.margin_s * GRACE_SHARE
        self._deadline = 0.0
        self._orders: IO[bytes] | None = None
        self.process: subprocess.Popen[bytes] | None = None
        self.had_terminal = False
        self.linger_s = linger_s
        """How long other processes in the child's process group may run after the child has exited."""
        self.cut_short = False
        """True if processes were still running when ``linger_s`` ran out."""

    async def run(self) -> int:
        """Run the child program and return its exit code.

        Even if this raises, the child's whole process group has ended or been sent SIGKILL. Raises :class:`NotStarted`
        or :class:`LeaseLost`.
        """
        program = [sys.executable, "-I", "-S", watchdog.__file__, str(self._grace_s)]
        pipe = subprocess.PIPE
        # Use Popen, because asyncio would kill the watchdog on cleanup, before the watchdog has ended the child's
        # process group.
        with subprocess.Popen(  # noqa: ASYNC220 - it blocks only until exec
            program, 0, stdin=pipe, stdout=pipe, start_new_session=True
        ) as watcher:
            assert watcher.stdin
            assert watcher.stdout
            self._orders, orders = watcher.stdin, watcher.stdin.fileno()
            os.set_blocking(orders, False)
            try:
                if await asyncio.to_thread(watcher.stdout.readline):
                    await self._leader.ready()
                    self._extend()
                    self._start(self._command, orders)
                    while self._is_running() and watcher.poll() is None:
                        self._extend()
                        await asyncio.sleep(POLL_S)
                    await self._linger(watcher)
            finally:
                watcher.stdin.close()
                await self._end(watcher)
        if watcher.returncode == watchdog.EXPIRED:
            raise LeaseLost(f"the lease on scope {self._leader.scope!r} was not renewed in time")
        if watcher.returncode or self.process is None:
            raise FencepostError(f"the command was killed because its watchdog exited with {watcher.returncode}")
        code = self.process.returncode
        return 128 - code if code < 0 else code

    async def _linger(self, watcher: subprocess.Popen[bytes]) -> None:
        """Keep the lease while processes that the child left behind still run, such as gzip in ``tee >(gzip)``."""
        process, since = self.process, now_s()
        if process is None or process.returncode is None or process.returncode < 0:
            return  # The child was ended by a signal or the lease was lost, so do not wait for the remaining processes.
        while watcher.poll() is None and not self._is_running() and has_members(process.pid):
            if now_s() - since >= self.linger_s:
                self.cut_short = self.linger_s > 0
                return
            self._extend()
            await asyncio.sleep(POLL_S)

    def watch_descendants(self) -> None:
        """Tell the watchdog about process groups that the child's descendants have started.

        Call this before sending a signal that may end the child, because its orphans could not be traced afterwards.
        """
        for group in descendant_groups({self.process.pid}) if self.process else ():
            self._order(b"group %d\n" % group)

    def _order(self, line: bytes) -> None:
        if self._orders and not self._orders.closed:
            with contextlib.suppress(BrokenPipeError):  # The watchdog has exited.
                self._orders.write(line)

    def _extend(self) -> None:
        # Read the clock before the lease's remaining time. If this process is paused between the two reads, the
        # computed deadline is then too early, which is safe, and never too late.
        now, remaining = now_s(), self._leader.remaining_s
        if remaining > 0 and now + remaining > self._deadline + 0.01:
            self._deadline = now + remaining
            self._order(b"deadline %f\n" % self._deadline)

    def _start(self, command: Sequence[str], orders: int) -> None:
        try:
            self.process = subprocess.Popen(
                command,
                env=inherited_environment() | dict(zip(VARIABLES, token_fields(self._leader.token), strict=True)),
                close_fds=False,  # The child inherits the file descriptors that the caller's shell passed in.
                process_group=0,
                # The child sends its process group to the watchdog before exec, so the program never runs unwatched.
                preexec_fn=lambda: os.write(orders, b"group %d\n" % os.getpid()),
            )
        except OSError as error:
            if error.errno != errno.ENOEXEC:
                raise NotStarted(command[0], error) from error
            # The program is a script without a #! line. Run it with the shell, as execvp() and cron do.
            self._start(["/bin/sh", shutil.which(command[0]) or command[0], *command[1:]], orders)
        else:
            offer_terminal(self.process.pid)

    def _is_running(self, options: int = os.WUNTRACED) -> bool:
        """Whether the child still runs.

        Also reaps the child's orphans, which we inherit if we are PID 1 in a container.
        """
        if (process := self.process) is None:
            return False
        with contextlib.suppress(ChildProcessError):  # No child is left in the group.
            while (found := os.waitpid(-process.pid, os.WNOHANG | options))[0]:
                pid, status = found
                if os.WIFSTOPPED(status):
                    child_stopped(process.pid, os.WSTOPSIG(status))
                    break
                if pid == process.pid:
                    process.returncode = os.waitstatus_to_exitcode(status)
        return process.poll() is None

    async def _end(self, watcher: subprocess.Popen[bytes]) -> None:
        """Wait for the watchdog to end the child's process group.

        If the watchdog dies or is late, kill the group here.
        """
        limit = min(now_s(), self._deadline) + self._grace_s
        cancelled = None
        while watcher.poll() is None or self._is_running(0):
            self._is_running(0)
            if self.process and (watcher.returncode is not None or now_s() > limit):
                signal_group(self.process.pid, signal.SIGKILL)
            watcher.send_signal(signal.SIGCONT)
            try:
                await asyncio.sleep(EXIT_POLL_S)
            except asyncio.CancelledError as error:
                # Keep waiting: the lease must not be released while child processes run.
                cancelled = error
        if self.process:
            if watcher.returncode not in (0, watchdog.EXPIRED):
                signal_group(self.process.pid, signal.SIGKILL)
            self.had_terminal = reclaim_terminal(self.process.pid)
        if cancelled:
            raise cancelled
