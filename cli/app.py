"""Shared by all subcommands: global options, help with examples, exit codes, signals and the event loop."""

import asyncio
import functools
import importlib
import inspect
import os
import re
import shlex
import signal
import sys
import threading
import time
import traceback
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Iterator, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any, NoReturn

import click
lazy from click.shell_completion import CompletionItem

from ..base.errors import FencepostError, NoEndpoint, NoLeader, Outcome
from ..base.forks import handle_signal
from ..base.settings import did_you_mean, parse_duration
from ..client.settings import FORMATS, ClientSettings, resolve
from .output import Renderer, ask, drop_stdout
lazy from ..api.method import Request
lazy from ..client.api import Client
lazy from ..server.process.logs import configure_logging
lazy from .advice import advise

Subcommands = Mapping[str, tuple[str, str] | click.Command]
"""By name: a group, or the ``module:name`` of a subcommand in the package ``commands`` and its summary."""

CLIENT_TIMEOUT_S = 30.0
"""The default of ``--timeout`` for a submission."""
LEFTOVER_THREADS_S = 1.0
"""How long a finished process waits for its remaining threads."""

PATH = click.Path(path_type=Path)

start_wait = click.option(
    "--start-wait",
    "start_wait_s",
    metavar="DURATION",
    type=lambda text: parse_duration(text) / 1e9,
    help="How long to wait for a directory or port that is still taken, and for a secret or certificate, instead of "
    "10s. With this option, a port or certificate that stays unavailable gives exit code 1.",
)

_ARGUMENTS = "fencepost.arguments"
_FLAGS = "fencepost.flags"
_SESSION = "fencepost.session"


class UsageProblem(FencepostError):
    """The command line itself is wrong."""

    code = "USAGE"
    outcome = Outcome.REFUSED
    exit_code = 2


class Signalled(BaseException):
    """A signal ended the program. The exit code is 128 plus the signal's number."""

    def __init__(self, number: int) -> None:
        self.number = number


# -- session ----------------------------------------------------------------------------------------


class Session:
    """One run of the ``fencepost`` program, with its settings and its renderer."""

    def __init__(self, settings: ClientSettings) -> None:
        self.settings = settings
        self.credentials = cache(settings.credentials)  # read only once, since the token file may be a pipe
        self.render = Renderer(
            format=settings.output, color=settings.color, time_style=settings.time, quiet=settings.quiet
        )

    @property
    def says_insecure(self) -> bool:
        """Whether ``--insecure`` was typed. A client's own setting of that name must not open a server."""
        return self.settings.sources.get("insecure") == "flag --insecure"

    def client(self, *, timeout_s: float = CLIENT_TIMEOUT_S) -> Client:
        """A client of the cluster; ``timeout_s`` is the default of ``--timeout``, in seconds."""
        return Client(
            self.settings.endpoints,
            cluster_id=self.settings.cluster_id,
            credentials=self.credentials(),
            timeout_s=self.settings.timeout_s(timeout_s),
        )

    def log_to_stderr(self, level: str, *, server: bool = False) -> None:
        level = "debug" if server and self.settings.verbose else level
        configure_logging(level, colored=self.render.colored(stderr=True), server=server)

    def deadline(self, default_s: float) -> float:
        """The monotonic time at which ``--timeout`` expires, counted from now."""
        return time.monotonic() + self.settings.timeout_s(default_s)

    def run[T](self, use: Callable[[Client], Awaitable[T]], *, timeout_s: float = 10.0) -> T:
        """Run ``use`` with a client, from synchronous code."""

        async def with_client() -> T:
            async with self.client(timeout_s=timeout_s) as client:
                return await use(client)

        return run_async(with_client)

    def ask[T](self, request: Request[T], *, leader: bool = True, timeout_s: float = 10.0) -> T:
        """Send one request to the leader (or, without ``leader``, to any node), from synchronous code."""
        return self.run(lambda client: client.ask(request, leader=leader), timeout_s=timeout_s)


def current_session() -> Session:
    """The session of the running subcommand. Raises ConfigurationError for invalid settings."""
    return session_of(click.get_current_context())


def session_of(ctx: click.Context) -> Session:
    meta = ctx.meta
    session = meta.get(_SESSION)
    if session is None:
        session = meta[_SESSION] = Session(resolve(meta.get(_FLAGS, {})))
    assert isinstance(session, Session)
    return session


# -- options ----------------------------------------------------------------------------------------


def _remember(ctx: click.Context, param: click.Parameter, value: Any) -> None:
    if ctx.get_parameter_source(param.name) is click.core.ParameterSource.COMMANDLINE:
        ctx.meta.setdefault(_FLAGS, {})[param.name] = value


@cache
def _global_options() -> list[click.Option]:
    def option(*names: str, **keywords: Any) -> click.Option:
        return click.Option(names, expose_value=False, callback=_remember, **keywords)

    return [
        option("--endpoints", metavar="HOST:PORT,…", help="Client addresses of the nodes."),
        option("--context", metavar="NAME|FILE", help="A context of the client file, or a client file."),
        option("--ca", metavar="FILE", help="The cluster's authority; turns on TLS."),
        option("--cert", metavar="FILE", help="The client's certificate."),
        option("--key", metavar="FILE", help="Its private key."),
        option("--token-file", metavar="FILE", help="An access token; or set FENCEPOST_ACCESS_TOKEN."),
        option(
            "--insecure", is_flag=True, help="Send a token without TLS; or write or run a server that admits anyone."
        ),
        option("--timeout", metavar="DURATION", help='How long the command may take, such as "30s".'),
        option("-o", "--output", metavar="|".join(FORMATS), help="Format of the result."),
        option("--time", metavar="relative|iso", help="How times are shown."),
        option("--color", metavar="auto|always|never", help="Colours (NO_COLOR is honoured)."),
        option("-q", "--quiet", is_flag=True, help="No notices."),
        option("-v", "--verbose", is_flag=True, help="Show tracebacks of internal errors."),
    ]


class _Documented(click.Command):
    """A click command whose help opens with two examples, and that takes the global options."""

    def __init__(self, *arguments: Any, examples: Sequence[str] = (), **keywords: Any) -> None:
        super().__init__(*arguments, **keywords)
        self.examples = tuple(examples)
        self.context_settings.setdefault("help_option_names", ["-h", "--help"])
        self.params = [*self.params, *_global_options()]

    def format_help(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        formatter.write("Examples:\n")
        for example in self.examples:
            formatter.write(f"  {example}\n")
        formatter.write("\n")
        super().format_help(ctx, formatter)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        own: list[tuple[str, str]] = []
        shared: list[tuple[str, str]] = []
        for param in self.get_params(ctx):
            record = param.get_help_record(ctx)
            if record is not None and record[1]:
                (shared if isinstance(param, click.Option) and param.callback is _remember else own).append(record)
        for title, records in (("Options", own), ("Global options", shared)):
            if records:
                with formatter.section(title):
                    formatter.write_dl(records)


class FencepostCommand(_Documented):
    """A subcommand that does the work itself, as opposed to a group of subcommands."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, list(args))
        except click.NoSuchOption:
            # A generated operation id may start with a dash and look like an option. Parse again with the first
            # argument moved after "--".
            first, *rest = args
            takes_id = isinstance(self.params[0], click.Argument) and self.params[0].name == "operation_id"
            if not takes_id or not re.match(r"-[^-].", first):
                raise
            return super().parse_args(ctx, [*rest, "--", first])

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except (NoEndpoint, NoLeader) as error:
            settings = current_session().settings
            file = ctx.meta.get(_FLAGS, {}).get("context") or os.environ.get("FENCEPOST_CONTEXT", "")
            folders = dict.fromkeys((Path(), Path(file).parent if file.endswith(".toml") else Path()))
            advise(error, settings.endpoints, folders)
            source = settings.sources.get("endpoints", "the default")
            if not source.startswith("flag"):
                error.tried = (*error.tried, f"(endpoints from {source}; --endpoints names others)")
            raise


def subcommand(
    name: str | None = None, *, handles_hangup: bool = False, **attributes: Any
) -> Callable[[Callable[..., Any]], click.Command]:
    """Declare a subcommand. Its function takes the session first, may be async, and may return an exit code.

    With ``handles_hangup``, SIGHUP stays blocked until the function installs its handler with ``handle_signal``.
    """

    def declare(function: Callable[..., Any]) -> click.Command:
        @functools.wraps(function)
        def invoke(**arguments: Any) -> Any:
            if not handles_hangup:
                signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGHUP])
            call = functools.partial(function, current_session(), **arguments)
            return run_async(call) if inspect.iscoroutinefunction(function) else call()

        return click.command(name, FencepostCommand, **attributes)(invoke)

    return declare


class FencepostGroup(_Documented, click.Group):
    """A group that imports each subcommand on first use, to keep start-up fast."""

    def __init__(
        self, *arguments: Any, lazy: Subcommands | None = None, mistaken_for: Subcommands | None = None, **keywords: Any
    ) -> None:
        """``mistaken_for`` has other groups. If a user types one of their subcommands here, the error suggests it."""
        super().__init__(*arguments, **keywords)
        self.lazy = dict(lazy or {})
        self._mistaken_for = dict(mistaken_for or {})

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self.lazy)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        where = self.lazy.get(cmd_name)
        if not isinstance(where, tuple):
            return where
        module, _, name = where[0].partition(":")
        found: click.Command = getattr(importlib.import_module(f".commands.{module}", __package__), name)
        return found

    def summary(self, name: str) -> str:
        where = self.lazy[name]
        return where[1] if isinstance(where, tuple) else where.help or ""

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        with formatter.section("Commands"):
            formatter.write_dl([(name, self.summary(name)) for name in self.lazy])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        names = [CompletionItem(name, help=self.summary(name)) for name in self.lazy if name.startswith(incomplete)]
        return names + click.Command.shell_complete(self, ctx, incomplete)  # A group's method would import them all.

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        self.format_commands(ctx, formatter)
        super().format_options(ctx, formatter)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args and self.get_command(ctx, args[0]) is None and not args[0].startswith("-"):
            raise click.UsageError(f"no command {args[0]!r}{self._suggestion(args[0])}", ctx)
        return super().resolve_command(ctx, args)

    def _suggestion(self, word: str) -> str:
        """Suggest the groups that have a subcommand ``word``, or else a similar name."""
        near = self.lazy | self._mistaken_for
        groups = [name for name, each in near.items() if isinstance(each, FencepostGroup) and word in each.lazy]
        if not groups:
            return did_you_mean(word, self.lazy)
        return "; did you mean " + " or ".join(f"'{group} {word}'" for group in groups) + "?"


class RootGroup(FencepostGroup):
    """The ``fencepost`` command. Turns every exception into a message and an exit code."""

    def __init__(self, *arguments: Any, tasks: Mapping[str, Subcommands], **keywords: Any) -> None:
        """``tasks`` has the subcommands under each heading of the help."""
        lazy = {name: where for subcommands in tasks.values() for name, where in subcommands.items()}
        super().__init__(*arguments, lazy=lazy, **keywords)
        self._tasks = tasks

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self.lazy))
        # The headings stand inside click's usual section, from which scripts read the names.
        with formatter.section("Commands"):
            for heading, names in self._tasks.items():
                formatter.write_paragraph()
                formatter.write_text(heading.upper())
                formatter.write_dl([(name.ljust(width), self.summary(name)) for name in names])

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        ctx.meta[_ARGUMENTS] = list(args)
        return super().parse_args(ctx, args)

    def main(
        self,
        args: Sequence[str] | None = None,
        prog_name: str | None = None,
        complete_var: str | None = None,
        standalone_mode: bool = True,
        **extra: Any,
    ) -> Any:
        arguments = list(sys.argv[1:] if args is None else args)
        code = self._run(arguments, prog_name or "fencepost", complete_var, extra)
        if standalone_mode:
            sys.exit(code)
        return code

    def _run(self, arguments: list[str], prog_name: str, complete_var: str | None, extra: dict[str, Any]) -> int:
        try:
            with _terminated_by_signal():
                value = super().main(arguments, prog_name, complete_var, standalone_mode=False, **extra)
            return value if isinstance(value, int) else 0
        except FencepostError as error:
            error_renderer(arguments).error(error)
            return error.exit_code
        except click.exceptions.NoArgsIsHelpError as error:
            # A group that is called without a subcommand prints only its help.
            Renderer().remark(error.format_message())
            return UsageProblem.exit_code
        except click.UsageError as error:
            context = error.ctx.command_path if error.ctx is not None else prog_name
            message = error.format_message().replace("\n\t", " ").rstrip(".")  # Click gives each choice a line.
            usage = UsageProblem(f"{message}; nothing was sent", next_step=f"{context} --help")
            error_renderer(arguments).error(usage)
            return usage.exit_code
        except click.Abort, KeyboardInterrupt:
            return 128 + signal.SIGINT
        except Signalled as ended:
            return 128 + ended.number
        except BrokenPipeError:
            drop_stdout()
            return 0
        except Exception as error:
            # Any other exception is a bug (exit code 1).
            if "-v" in arguments or "--verbose" in arguments:
                Renderer().remark(traceback.format_exc())
            bug = FencepostError(
                f"{type(error).__name__}: {error}",
                next_step="this is a bug; run it again with -v for the trace, and report both",
            )
            error_renderer(arguments).error(bug)
            return bug.exit_code


def error_renderer(arguments: Sequence[str]) -> Renderer:
    """A renderer that works even if the settings are invalid."""
    chosen = {"output": os.environ.get("FENCEPOST_OUTPUT", ""), "color": os.environ.get("FENCEPOST_COLOR", "")}
    for at, argument in enumerate(arguments):
        if argument == "--":
            break
        following = arguments[at + 1] if at + 1 < len(arguments) else ""
        name, equals, value = argument.partition("=")
        if argument in ("-o", "--output"):
            chosen["output"] = following
        elif argument.startswith("-o") and not argument.startswith("--"):
            chosen["output"] = argument[2:].removeprefix("=")
        elif name in ("--output", "--color"):
            chosen[name[2:]] = value if equals else following
    output = chosen["output"] if chosen["output"] in FORMATS else "table"
    color = chosen["color"] if chosen["color"] in ("auto", "always", "never") else "auto"
    return Renderer(format=output, color=color)


# -- running ----------------------------------------------------------------------------------------


@contextmanager
def hangup_terminates() -> Iterator[None]:
    """Make SIGHUP end the program as SIGTERM does, but with its own exit code. Under ``nohup`` it stays ignored."""
    hung_up = False

    def hang_up(*_: object) -> None:
        nonlocal hung_up
        hung_up = True
        signal.signal(signal.SIGHUP, signal.SIG_IGN)  # Both the shell and the kernel send it when a terminal closes.
        signal.raise_signal(signal.SIGTERM)

    with ExitStack() as stack:
        if threading.current_thread() is threading.main_thread() and signal.getsignal(signal.SIGHUP) is signal.SIG_DFL:
            stack.callback(signal.signal, signal.SIGHUP, signal.signal(signal.SIGHUP, hang_up))
        try:
            yield
        finally:
            if hung_up:  # This also replaces the error of a write to the closed terminal.
                raise Signalled(signal.SIGHUP)


@contextmanager
def _terminated_by_signal() -> Iterator[None]:
    """Outside asyncio, make SIGTERM unwind the stack like SIGINT, so that files are closed."""

    def terminate(number: int, _frame: object) -> NoReturn:
        raise Signalled(number)

    with ExitStack() as stack:
        if threading.current_thread() is threading.main_thread():
            stack.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, terminate) or signal.SIG_DFL)
        yield


def run_async[T](make: Callable[[], Coroutine[Any, Any, T]], *, on_uvloop: bool = False) -> T:
    """Run a coroutine. The first SIGINT or SIGTERM cancels the coroutine, which can then report its progress, and
    :class:`Signalled` is raised. A second signal exits immediately. ``on_uvloop`` is ignored without uvloop."""
    loop_factory: Callable[[], asyncio.AbstractEventLoop] | None = None
    if on_uvloop:
        with suppress(ImportError):
            import uvloop

            loop_factory = uvloop.new_event_loop
    with asyncio.Runner(loop_factory=loop_factory) as runner:
        return runner.run(_until_signal(make))


def schedule_exit(code: int) -> threading.Timer:
    """Force an exit after :data:`LEFTOVER_THREADS_S`, unless the timer is cancelled.

    Python joins its threads at exit, and one that is stuck in a database or on a disk would block that forever.
    """
    end = threading.Timer(LEFTOVER_THREADS_S, os._exit, [code])
    end.daemon = True
    end.start()
    return end


async def _until_signal[T](make: Callable[[], Coroutine[Any, Any, T]]) -> T:
    loop = asyncio.get_running_loop()
    task = loop.create_task(make())
    received: list[int] = []

    def on_signal(number: int) -> None:
        if received:
            os._exit(128 + number)
        received.append(number)
        loop.call_soon_threadsafe(task.cancel)

    numbers = (signal.SIGINT, signal.SIGTERM) if threading.current_thread() is threading.main_thread() else ()
    for number in numbers:
        handle_signal(number, functools.partial(on_signal, int(number)), at_once=True)
    try:
        return await task
    except asyncio.CancelledError:
        if received:
            raise Signalled(received[0]) from None
        raise
    finally:
        for number in numbers:
            loop.remove_signal_handler(number)
        # Closing the loop would restore the default action, and a late request to reload would kill the process.
        if numbers and loop.remove_signal_handler(signal.SIGHUP):
            signal.signal(signal.SIGHUP, lambda *_: None)


@asynccontextmanager
async def in_background(work: Coroutine[Any, Any, None]) -> AsyncIterator[asyncio.Task[None]]:
    """Run ``work`` as a background task until the ``async with`` block ends."""
    task = asyncio.create_task(work)
    try:
        yield task
    finally:
        task.cancel()
        await asyncio.wait([task])


# -- confirmation -----------------------------------------------------------------------------------


dry_run_option = click.option("--dry-run", is_flag=True, help="Show what would happen, and change nothing.")
yes_option = click.option("--yes", is_flag=True, help="Do not ask for confirmation.")


def typed_arguments() -> list[str]:
    return list(click.get_current_context().meta[_ARGUMENTS])


def typed_again(*more: str) -> str:
    """The command line of this run with further options, for a message to suggest."""
    typed = typed_arguments()
    end = typed.index("--") if "--" in typed else len(typed)
    return shlex.join(["fencepost", *typed[:end], *more, *typed[end:]])


def at_terminal() -> bool:
    return sys.stdin is not None and sys.stdin.isatty()


def confirm(action: str, *, cluster_id: str = "") -> None:
    """Ask before an action such as "Remove n2". With ``cluster_id``, the user must type that id.

    Raises Abort on "no", and UsageProblem without a terminal. Call it outside :func:`run_async`, whose signal
    handlers cannot interrupt a prompt.
    """
    if not at_terminal():
        raise UsageProblem(f'"{action}" has to be confirmed; nothing was changed', next_step=typed_again("--yes"))
    if not cluster_id:
        if ask(f"{action}? [y/N]").lower() not in ("y", "yes"):
            raise click.Abort
    elif ask(f"{action}? Type the cluster's id, {cluster_id}") != cluster_id:
        raise UsageProblem("that is not the cluster's id; nothing was changed")
