"""``fencepost lead`` and ``fencepost lock``: run a program while holding a scope."""

import asyncio
import errno
import os
import shutil
import signal
import threading
from collections.abc import Callable, Sequence
from typing import Any

import click

from ....base.errors import LeaseLost
from ....base.settings import DURATION
from ...app import Session, Signalled, UsageProblem, subcommand, typed_arguments
from ...leading.child import Child, NotStarted
from ...leading.terminal import has_terminal, in_foreground
from ...leading.watchdog import signal_group
from ..parameters import SettingType

_ENDING = (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT)
_FORWARDED = (*_ENDING, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2, signal.SIGTSTP)

_HELP = """COMMAND gets FENCEPOST_FENCING_TOKEN, FENCEPOST_FENCING_SCOPE and FENCEPOST_FENCING_CLUSTER, and the
signals sent to this process. Its exit code is returned: 127 if it is missing, 126 if it cannot be executed.
--timeout limits only the wait for SCOPE, which is otherwise unlimited."""


def _parameters(function: Callable[..., Any]) -> Any:
    ttl_help = "How long the lease outlasts its last renewal."
    linger_help = "How long to keep the scope for processes that COMMAND leaves running, before ending them."
    for declare in (
        click.option("--linger", type=SettingType(DURATION), default="30s", show_default=True, help=linger_help),
        click.option("--holder", default="", metavar="NAME", help="The name that others see. Default: host:pid."),
        click.option("--ttl", type=SettingType(DURATION), default="10s", show_default=True, help=ttl_help),
        click.argument("command", nargs=-1, required=True, metavar="-- COMMAND..."),
        click.argument("scope"),
    ):
        function = declare(function)
    return function


@subcommand(
    examples=("fencepost lead scheduler -- ./scheduler", "fencepost lead tenant-7 --ttl 30s -- ./worker --tenant 7"),
    help="Wait to lead SCOPE, then run COMMAND until it exits. If the lease is lost, its process group gets SIGTERM, "
    f"then SIGKILL, and it is started again after the next election.\n\n{_HELP}",
)
@_parameters
async def lead(session: Session, scope: str, command: Sequence[str], ttl: int, linger: int, holder: str) -> int:
    return await _Campaign(session, command, linger, repeat=True).run(scope, ttl, holder)


@subcommand(
    examples=("fencepost lock migration -- ./migrate", "fencepost lock report --no-wait -- ./report --daily"),
    help="Wait for SCOPE, then run COMMAND once. If the lease is lost, its process group gets SIGTERM, then SIGKILL, "
    f"and the exit code is 5.\n\n{_HELP}",
)
@_parameters
@click.option("--no-wait", is_flag=True, help="Exit with 4 if the scope is held.")
async def lock(
    session: Session, scope: str, command: Sequence[str], ttl: int, linger: int, holder: str, no_wait: bool
) -> int:
    return await _Campaign(session, command, linger, repeat=False).run(scope, ttl, holder, wait=not no_wait)


class _Campaign:
    def __init__(self, session: Session, command: Sequence[str], linger_ns: int, *, repeat: bool) -> None:
        typed = typed_arguments()
        if typed[-len(command) - 1 :] != ["--", *command]:
            # Require "--". Without it, an option of the child program, as in "grep -q", would be taken as ours.
            raise click.UsageError("put -- between the scope and the command")
        self._session = session
        self._command = command
        self._repeat = repeat
        self._linger_s = linger_ns / 1e9
        self._child: Child | None = None
        self._ended_by = 0

    async def run(self, scope: str, ttl_ns: int, holder: str, *, wait: bool = True) -> int:
        settings, render = self._session.settings, self._session.render
        # Only an explicit --timeout flag limits the wait for the lease. A default timeout from the environment or a
        # client context must not make a standby process give up.
        timeout_s = settings.timeout_s(0) if settings.sources.get("timeout", "").startswith("flag") else None
        if render.machine:
            self._session.log_to_stderr("warning")
        if wait and os.environ.get("FENCEPOST_FENCING_SCOPE") == scope:
            render.warning(f"a parent of this process acquired {scope!r}, and scopes are not reentrant")
        self._forward_signals()
        try:
            _check_program(self._command[0])
            async with self._session.client() as client:
                while True:
                    try:
                        async with client.lead(
                            scope, ttl_s=ttl_ns / 1e9, holder=holder, timeout_s=timeout_s if wait else 0
                        ) as leader:
                            if self._repeat:
                                render.notice(f"leading {scope} with token {leader.token}")
                            self._child = Child(self._command, leader, self._linger_s)
                            code = await self._child.run()
                            if self._child.cut_short:
                                render.warning(
                                    f"terminated processes that were still running {self._linger_s:g} s after the "
                                    "command had exited; their output may be incomplete. --linger waits longer"
                                )
                            return code
                    except LeaseLost as error:
                        if not self._repeat or self._ended_by:
                            raise
                        render.warning(f"{error.message}; stopped the command, campaigning again")
                    self._child = None
        except NotStarted as error:
            render.error(UsageProblem(str(error)))
            return error.exit_code
        except asyncio.CancelledError:
            if not self._ended_by:
                raise
            raise Signalled(self._ended_by) from None
        finally:
            self._pass_on_interrupt()

    def _pass_on_interrupt(self) -> None:
        """If Ctrl-C ended the child process, die of SIGINT too, so that a calling shell script stops.

        A shell abandons its script only if it gets SIGINT itself and the program it waits for dies of that signal.
        """
        child, received = self._child, self._ended_by == signal.SIGINT
        if child and child.process and child.process.returncode != -signal.SIGINT:
            return
        if (received and in_foreground()) or (child and child.had_terminal):
            signal.signal(signal.SIGINT, signal.SIG_DFL)
            os.kill(os.getpid() if received else 0, signal.SIGINT)

    def _forward_signals(self) -> None:
        task = asyncio.current_task()
        assert task is not None
        had_terminal = has_terminal()

        def received(number: int) -> None:
            process = self._child.process if self._child else None
            # `fencepost lead` ignores SIGHUP while it waits for the lease, since that signal usually means "reload". It
            # exits only if its terminal has really gone away.
            hung_up = number == signal.SIGHUP and (not self._repeat or (had_terminal and not has_terminal()))
            if number in _ENDING or (hung_up and not process):
                self._ended_by = number
            if self._child and process:
                if number in _ENDING:
                    self._child.linger_s = 0
                self._child.watch_descendants()
                signal_group(process.pid, number)
                if number in _ENDING:
                    signal_group(process.pid, signal.SIGCONT)
            elif number == signal.SIGTSTP:
                signal.raise_signal(signal.SIGSTOP)
            elif self._ended_by:
                task.cancel()

        for number in _FORWARDED if threading.current_thread() is threading.main_thread() else ():
            if signal.getsignal(number) != signal.SIG_IGN:  # an ignored signal stays ignored, as under nohup
                asyncio.get_running_loop().add_signal_handler(number, received, int(number))


def _check_program(program: str) -> None:
    """Fail now if the program cannot be executed, rather than after waiting for the lease."""
    if shutil.which(program) is None:
        code = errno.EACCES if "/" in program and os.path.exists(program) else errno.ENOENT
        raise NotStarted(program, OSError(code, os.strerror(code)))
