"""Runs copies of the programs in `examples/` on free ports."""

import contextlib
import importlib.util
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from types import ModuleType

from tests.project.free_ports import free_distance
from tests.project.tree import ROOT, example_files

from ..processes import run_process, started

_PORT = re.compile(r"127\.0\.0\.1:(\d+)")


def copied(name: str, folder: Path) -> Path:
    """Copy `examples/NAME` into `folder`, shifting all its ports by the same offset."""
    place = folder / name
    sources = {place / path: text for path, text in example_files(name)}
    distance = free_distance({int(port) for text in sources.values() for port in _PORT.findall(text)})
    for path, text in sources.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(_PORT.sub(lambda found: f"127.0.0.1:{int(found[1]) + distance}", text), encoding="utf-8")
    return place


def module(path: Path) -> ModuleType:
    """Load the program as a new module."""
    spec = importlib.util.spec_from_file_location(f"example_{path.stem}", path)
    assert spec is not None
    assert spec.loader is not None
    made = importlib.util.module_from_spec(spec)
    sys.modules[spec.name] = made  # Type annotations are resolved through sys.modules.
    spec.loader.exec_module(made)
    return made


def environment() -> dict[str, str]:
    return {**os.environ, "PYTHONPATH": str(ROOT / "src"), "PYTHONWARNINGS": "error", "PYTHONUNBUFFERED": "1"}


class Processes(contextlib.ExitStack):
    """Processes of one test, each with its output in a file."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        self.by_name: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, *arguments: str) -> None:
        options = {"cwd": self.folder, "env": environment(), "log": self.folder / f"{name}.out"}
        self.by_name[name] = self.enter_context(started([sys.executable, *arguments], ending=signal.SIGTERM, **options))

    def run(self, *arguments: str) -> str:
        done = run_process([sys.executable, *arguments], cwd=self.folder, env=environment())
        return done.stdout

    def kill(self, name: str) -> None:
        process = self.by_name.pop(name)
        process.kill()
        process.wait()

    def said(self, name: str) -> str:
        return (self.folder / f"{name}.out").read_text(encoding="utf-8")
