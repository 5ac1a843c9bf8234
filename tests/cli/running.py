"""Helpers that run the CLI, in the test process or in a subprocess."""

import asyncio
import json
import multiprocessing
import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner, Result

from fencepost.cli.root import fencepost

from ..processes import PIPES, start_process

SOURCES = Path(__file__).resolve().parents[2] / "src"
PROGRAM = [sys.executable, "-c", "from fencepost.cli.main import main; main()"]


def run(*arguments: str, input: str | bytes | None = None, **environment: str) -> Result:
    """Run the CLI in this process, with stdout captured and not a terminal."""
    clean = {name: None for name in os.environ if name.startswith("FENCEPOST_")}
    return CliRunner().invoke(fencepost, list(arguments), input=input, env={**clean, **environment})


def run_json(*arguments: str, **keywords: Any) -> tuple[int, Any]:
    """The exit code and the JSON document on stdout."""
    result = run(*arguments, "-o", "json", **keywords)
    return result.exit_code, json.loads(result.stdout) if result.stdout else None


def run_one_poll(*arguments: str) -> Result:
    """Run ``wait`` or ``command watch``, and let its time run out just after the first poll.

    With a short ``--timeout`` instead, a busy machine might not finish even one poll.
    """

    async def time_out(_: float) -> None:
        raise TimeoutError

    with pytest.MonkeyPatch.context() as patch:
        for module in ("health.wait", "outbox.command"):
            fake = SimpleNamespace(timeout=asyncio.timeout, sleep=time_out)
            patch.setattr(f"fencepost.cli.commands.{module}.asyncio", fake)
        return run(*arguments)


def error_of(result: Result) -> dict[str, Any]:
    """The JSON error on stderr of a command run with -o json."""
    documents = [json.loads(line) for line in result.stderr.splitlines()]
    found: dict[str, Any] = next(document["error"] for document in documents if document.get("kind") == "Error")
    return found


def environment(**more: str) -> dict[str, str]:
    """The environment for a CLI subprocess. It can import the package, and has none of the user's settings."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("FENCEPOST_")}
    return {**kept, "PYTHONPATH": str(SOURCES), "PYTHONUNBUFFERED": "1", **more}


def fork(*arguments: str) -> multiprocessing.Process:
    """Run the CLI in a forked process. The fork server has already imported the proxy, which saves half a second."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(["pytest", "httpcore", "fencepost.cli.root", "fencepost.server.proxy.serving"])
    process = context.Process(target=exec, args=(f"import sys; sys.argv[1:] = {arguments!r}; {PROGRAM[-1]}", {}))
    process.start()
    return process


def start(*arguments: str, cwd: Path | None = None, **environment_more: str) -> subprocess.Popen[bytes]:
    """Start the CLI as a subprocess, with pipes for stdin, stdout and stderr."""
    return start_process([*PROGRAM, *arguments], cwd=cwd, env=environment(**environment_more), **PIPES)
