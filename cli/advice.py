"""Suggests which node to start when a majority is down."""

from __future__ import annotations

import glob
import shlex
import tomllib
from collections.abc import Iterable, Sequence
from pathlib import Path

from ..base.errors import FencepostError
from ..base.settings import read_file_text

_DOWN = ("connection refused", "no answer")


def advise(error: FencepostError, endpoints: Sequence[str], folders: Iterable[Path]) -> None:
    """If ``error`` shows that a majority is down, suggest starting a node whose configuration is in ``folders``."""
    answers = dict(line.split("  ", 1) for line in error.tried if "  " in line)
    down = [address for address in endpoints if answers.get(address, "").startswith(_DOWN)]
    need = len(endpoints) // 2 + 1
    if not down or len(endpoints) - len(down) >= need:
        return
    if "up, but excluded" in answers.values():  # Counting endpoints would mislead, and the error has better advice.
        return
    file = next(iter(_files_of(down, folders)), "")
    some = f"{len(down)} of {len(endpoints)} endpoints do not answer"
    majority = f" and a majority needs {need}" if len(endpoints) > 1 else ""
    if file:
        start = f"Start one:  fencepost node start --config {shlex.quote(str(file))}"
    else:  # The user of Node.single has no such file.
        start = "Start a node, or the application that runs it"
    error.next_step = f"{some}{majority}. {start}"


def _files_of(addresses: Sequence[str], folders: Iterable[Path]) -> Iterable[Path]:
    """Configuration files of nodes whose client address is one of these."""
    for folder in folders:
        for name in sorted(glob.glob("*.toml", root_dir=folder)):  # glob finds nothing in an unreadable folder.
            path = folder / name
            try:
                node = tomllib.loads(read_file_text(path)).get("node")
            except ValueError:
                continue
            if isinstance(node, dict) and node.get("client") in addresses:
                yield path
