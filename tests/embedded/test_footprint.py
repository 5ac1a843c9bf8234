"""An embedded node leaves nothing behind in its host program, and importing the package loads little."""

import asyncio
import gc
import logging
import os
import signal
import sys
import threading
import warnings
from pathlib import Path
from typing import Any

import pytest
import structlog

from tests.waiting import eventually

from ..processes import run_process
from ..server.config_helpers import GOOD
from .support import Add, Mail, Post, counting, mailing

pytestmark = pytest.mark.slow


def process_settings() -> dict[str, Any]:
    """Process-wide settings, which only the host program may change."""
    return {
        "signals": {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM, signal.SIGCHLD)},
        "switch interval": sys.getswitchinterval(),
        "collector": (gc.get_threshold(), gc.isenabled(), gc.get_freeze_count()),
        "log": (structlog.get_config(), logging.getLogger().handlers[:], logging.getLogger().level),
        "loop policy": type(asyncio.get_event_loop_policy()),
        "hooks": (sys.excepthook, threading.excepthook, sys.unraisablehook),
        "folder": os.getcwd(),
        "environment": dict(os.environ),
        "warnings": warnings.filters[:],
    }


# Reading the event loop policy is deprecated, but this test must check that the policy is unchanged.
@pytest.mark.filterwarnings("ignore:.*get_event_loop_policy:DeprecationWarning")
def test_closed_nodes_leave_process_unchanged(tmp_path: Path) -> None:
    gc.unfreeze()  # Objects that gc.freeze() hid earlier in the suite would distort the count.
    before = process_settings()
    threads = set(threading.enumerate())
    descriptors = set(os.listdir("/proc/self/fd")) if os.path.isdir("/proc/self/fd") else set()

    async def live() -> None:
        entered = process_settings()
        outboxes = [mailing(Post()) for _ in range(3)]
        making = iter([outbox for outbox, _ in outboxes])
        async with counting(tmp_path, 3, outbox=lambda: next(making)) as cluster:
            leader, follower = await cluster.leader(), await cluster.follower()
            for name in (leader, follower):
                await cluster.nodes[name].propose(Add("a", 1), id="x")
                await cluster.nodes[name].read(lambda: 1)
            outbox, send = outboxes[0]
            await (await outbox.submit(send, Mail("a", 1))).result()
            assert process_settings() == entered
            entries, changes = cluster.nodes[leader].entries(), cluster.nodes[leader].leadership()
            await anext(entries)  # Both iterators are abandoned midway, as after a ``break``.
            await anext(changes)
            await cluster.stop("n1", "n2", "n3")
            await entries.aclose()
            await changes.aclose()
            await asyncio.sleep(0)  # A generator that was left to the garbage collector would now have a task.
            assert not [task for task in asyncio.all_tasks() if "async_generator" in repr(task)]
        assert asyncio.all_tasks() == {asyncio.current_task()}

    with asyncio.Runner() as runner:
        runner.run(live())
    assert process_settings() == before
    eventually(lambda: set(threading.enumerate()) <= threads, within_s=10, what="the end of every thread")
    if descriptors:
        assert set(os.listdir("/proc/self/fd")) <= descriptors


def loaded(program: str) -> set[str]:
    ending = "import sys; print(*sorted(sys.modules))"
    done = run_process([sys.executable, "-c", f"{program}\n{ending}"])
    return set(done.stdout.split())


def test_public_api_imports_no_cli_or_resource_library() -> None:
    """structlog imports rich by itself if it is installed, so rich is allowed."""
    modules = loaded("from fencepost import *")
    assert "fencepost.embedded.node" in modules
    unwanted = {"click", "uvloop", "asyncpg", "redis", "starlette", "uvicorn", "fastapi", "prometheus_client"}
    assert not {name for name in modules if name.partition(".")[0] in unwanted}
    assert not modules & {"fencepost.cli", "fencepost.jepsen", "fencepost.testing"}
    assert ("rich" in modules) <= ("rich" in loaded("import structlog"))


def test_only_a_node_with_a_log_loads_its_modules(tmp_path: Path) -> None:
    program = "from pathlib import Path; from fencepost.cli.commands.processes.node import load, runner_of\n"
    for table in ("", "[log]"):
        (path := tmp_path / "n1.toml").write_text(GOOD + table)
        modules = loaded(f"{program}runner_of(load(Path({str(path)!r})))")
        assert ("fencepost.embedded" in modules) == ("fencepost.application" in modules) == bool(table)


def test_package_import_is_lazy() -> None:
    bare = loaded("pass")
    assert {name for name in loaded("import fencepost; dir(fencepost)") - bare if name.startswith("fencepost")} == {
        "fencepost"
    }
