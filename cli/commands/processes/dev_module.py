"""``fencepost dev MODULE:OUTBOX``: a node in a child process, which is replaced whenever the code changes."""

import asyncio
import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib.util import find_spec
from pathlib import Path

from ....base.errors import ConfigurationError
from ....base.forks import handle_signal
from ....server.config.settings import RECORDS_FILE
from ...app import Session, run_async, schedule_exit
from .dev_sources import new_identity, prepare_sources
lazy from ....application.web_servers import loading_for_a_tool
lazy from ....application.worker.serving import load_outbox
lazy from ....embedded.log.log import Log
lazy from ....embedded.node import Node
lazy from ....embedded.single import SingleNode

CHILD_VARIABLE = "FENCEPOST_DEV_CHILD"
"""Tells the command that it is the child, and names its data directory."""
WATCH_S = 0.25
STOP_S = 10.0
_BROKEN_CODE = 75
"""The exit code of a child that could not import the module."""


async def supervise(session: Session, target: str, data_dir: Path) -> int:
    """Run this command line again as a child, and replace it after each change, until a signal arrives."""
    stop, roots = _stop_signal(), _roots(target)
    # Python trusts a compiled file if size and second agree, and so could miss a quick second edit.
    environment = {**os.environ, CHILD_VARIABLE: str(data_dir), "PYTHONDONTWRITEBYTECODE": "1"}
    command, first = [sys.executable, "-P", "-m", "fencepost", *sys.argv[1:]], True
    while not stop.is_set():
        loaded, reported = _modified(roots), False
        child = await asyncio.create_subprocess_exec(*command, env=environment)
        try:
            while not stop.is_set() and _modified(roots) == loaded:
                if (code := child.returncode) == 0 or (first and code == ConfigurationError.exit_code):
                    return code or 0  # Changing the code would not help, for example if a port is taken.
                if code is not None and not reported:
                    reported = True
                    session.render.warning(f"{target} is not running. It starts again when the code changes.")
                await asyncio.sleep(WATCH_S)
        finally:
            if child.returncode is None:
                child.terminate()
                kill = asyncio.get_running_loop().call_later(STOP_S, child.kill)
                await child.wait()
                kill.cancel()
        first = False
    return 0


def _stop_signal() -> asyncio.Event:
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        handle_signal(number, stop.set)
    return stop


def _roots(target: str) -> list[Path]:
    """The current directory, and the target's top-level package wherever it is. Imports none of it."""
    sys.path.insert(0, os.getcwd())
    name = target.partition(":")[0].partition(".")[0]
    if (spec := find_spec(name)) is None:
        raise ConfigurationError(f"there is no module {name}", next_step="check the current directory and PYTHONPATH")
    return [Path.cwd(), *map(Path, spec.submodule_search_locations or [spec.origin or ""])]


def _modified(roots: list[Path]) -> dict[str, int]:
    """When each Python file was changed. Hidden folders and those of installed packages are left out."""
    files = [str(root) for root in roots if root.is_file()]
    for root in roots:
        for folder, folders, names in os.walk(root):
            folders[:] = [each for each in folders if each[0] != "." and each not in ("site-packages", "node_modules")]
            files += [os.path.join(folder, name) for name in names if name.endswith(".py")]
    found = {}
    for file in files:
        with suppress(OSError):  # An editor may be replacing the file.
            found[file] = os.stat(file).st_mtime_ns
    return found


def run_child(
    session: Session, target: str, address: str, kept: bool, log: bool, announce: Callable[[list[list[str]]], None]
) -> int:
    """Run the node until a signal arrives or the parent has gone. ``kept`` is whether its directory stays.

    ``announce`` gets the commands to suggest.
    """
    parent = os.getppid()
    session.log_to_stderr("warning", server=True)
    try:
        with loading_for_a_tool():
            outbox = load_outbox(target, needs_handlers=False)
    except ConfigurationError as error:
        session.render.error(error)
        return _BROKEN_CODE
    data_dir = os.environ.pop(CHILD_VARIABLE)
    records = Path(data_dir, RECORDS_FILE)
    has_log = bool(log or outbox._deliveries or records.exists())  # A node that has had a log cannot do without.
    make = partial(Node, machine=Log(records) if has_log else None)
    single = SingleNode(make, Path(data_dir), outbox, address, http=True, create=True)
    single._new = new_identity(kept=kept)

    async def run() -> int:
        stop = _stop_signal()
        await prepare_sources(session, outbox._source_settings().values(), kept=kept)
        async with single:
            if single.node is None:
                raise ConfigurationError(f"another process runs the node of {data_dir}", next_step="stop it first")
            announce([["record", "append", '{"FIELD": "VALUE"}']] * has_log)
            while not stop.is_set() and single.error is None and os.getppid() == parent:  # noqa: ASYNC110 - no event
                await asyncio.sleep(WATCH_S / 5)
        schedule_exit(0)  # A handler that hangs must not keep the process from exiting.
        return 0

    return run_async(run)
