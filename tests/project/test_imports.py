"""Imports follow the layers of docs/architecture.md, and the core is pure."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from .imports import complaint, imports_of, module_name
from .tree import ROOT, copy_sources, module_files


def complaints(source: str, module: str, *, is_package: bool = False) -> list[str]:
    found = [(line, complaint(line)) for line in imports_of(source, module, is_package=is_package)]
    return [f"{module}:{line.line}: {why}" for line, why in found if why is not None]


def test_all_imports_follow_the_layers() -> None:
    found = []
    for path in module_files():
        module = module_name(path, ROOT)
        found += complaints(path.read_text(encoding="utf-8"), module, is_package=path.name == "__init__.py")
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    ("module", "source"),
    [
        ("raft.core.step", "import time"),
        ("raft.core.step", "def f():\n    import random"),
        ("raft.core.step", "from asyncio import Queue"),
        ("raft.core.step", "from ..outbox.codec import Command"),
        ("raft.core.step", "from ..ports import Clock"),
        ("raft.core.step", "import structlog"),
        ("raft.ports", "from .outbox.codec import Command"),
        ("outbox.state.machine", "import time"),
        ("outbox.state.machine", "import structlog"),
        ("outbox.state.machine", "from ..ports import Machine"),
        ("raft.node.node", "from ...storage.disk import Disk"),
        ("raft.node.node", "from ..effects.dispatcher import Dispatcher"),
        ("outbox.dispatch.dispatcher", "from ..node.node import Node"),
        ("outbox.dispatch.dispatcher", "import rich"),
        ("storage.log_store", "from ..transport.framing import encode_frame"),
        ("storage.log_store", "from ..raft.outbox.codec import Command"),
        ("storage.log_store", "if TYPE_CHECKING:\n    from ..raft.node.node import Node"),
        ("transport.peers", "from ..storage.identity import DataDirectory"),
        ("transport.peers", "from ..raft.outbox.machine import OutboxMachine"),
        ("transport.peers", "from ..raft.node.node import Node"),
        ("transport.peers", "import uvloop"),
        ("transport.peers", "from fencepost.raft.core.entry import Entry"),
        ("transport.peers", "import fencepost"),
        ("transport.peers", "from .. import __version__"),
        ("jepsen.rigs.cluster.run", "from ...cli.demo import proof"),
        ("runtime.node", "from ..cli.output import Renderer"),
        ("runtime.node", "from ..jepsen.sim.world import World"),
        ("resources.s3.adapter", "from ..http.adapter import HttpResource"),
        ("resources.common.ledger.audit", "from ..sqlite import tables"),
        ("resources.s3.adapter", "from ...raft.effects.policy import judge"),
        ("outbox.dispatch.release", "from ...resources.common.ledger import Ledger"),
    ],
)
def test_a_planted_violation_is_found(module: str, source: str) -> None:
    assert len(complaints(source, module)) == 1


@pytest.mark.parametrize(
    ("module", "source"),
    [
        ("base.errors", "from collections.abc import Sequence"),
        ("raft.core.messages", "from .entry import Entry"),
        ("outbox.state.codec", "from ..core.token import FencingToken\nimport hashlib, json, msgspec"),
        ("resources.sqlite.adapter", "from ...raft.core.errors import StaleLeader\nimport sqlite3"),
        ("transport.codec", "from ..raft.outbox.codec import Command"),
        ("storage.log_store", "from ..raft.ports import LogStore\nfrom .disk import Disk\nimport threading"),
        ("runtime.node", "from ..storage import identity\nfrom ..raft.node.node import Node"),
        ("cli.commands.tools.jepsen", "def check():\n    from ...jepsen.checkers import check"),
        ("cli.commands.tools.jepsen_runs", "def run():\n    from ...jepsen.proof.replay import run_plan"),
        ("jepsen.sim.node", "from ...runtime import assembly"),
    ],
)
def test_allowed_import_is_accepted(module: str, source: str) -> None:
    assert complaints(source, module) == []


def lint_imports(sources: Path) -> subprocess.CompletedProcess[str]:
    program = Path(sys.executable).parent / "lint-imports"
    return subprocess.run(
        [str(program), "--no-cache"],
        cwd=sources,
        env={**os.environ, "PYTHONPATH": str(sources / "src")},
        capture_output=True,
        text=True,
        check=False,
    )


def test_import_linter_follows_symbolic_links(tmp_path: Path) -> None:
    """If import-linter did not follow the symbolic links, its contracts would pass for any code."""
    sources = copy_sources(tmp_path / "sources")
    shutil.copy(ROOT / "pyproject.toml", sources)
    assert lint_imports(sources).returncode == 0
    (sources / "storage" / "planted.py").write_text("from ..transport import anything\n")
    planted = lint_imports(sources)
    assert planted.returncode != 0
    assert "fencepost.storage.planted -> fencepost.transport" in " ".join(planted.stdout.split())
