"""Imports follow the layers of docs/contributing/architecture.md, and the core is pure."""

from __future__ import annotations

import ast
import os
import subprocess
import sys
from pathlib import Path

import pytest

from ..processes import run_process
from .imports import complaint, imports_of, module_name
from .tree import ROOT, copy_sources, module_files


def complaints(source: str, module: str, *, is_package: bool = False) -> list[str]:
    found = [(line, complaint(line)) for line in imports_of(source, module, is_package=is_package)]
    return [f"{module}:{line.line}: {why}" for line, why in found if why is not None]


@pytest.mark.slow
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
        ("raft.core.step", "from ...base.values import decode"),
        ("raft.core.step", "import structlog"),
        ("outbox.state.machine", "import time"),
        ("outbox.state.machine", "import structlog"),
        ("outbox.dispatch.dispatcher", "import rich"),
        ("transport.peers", "from ..outbox.state.machine import OutboxMachine"),
        ("sources.relay", "from ..outbox.dispatch.dispatcher import Dispatcher"),
        ("transport.peers", "if TYPE_CHECKING:\n    import uvloop"),
        ("transport.peers", "from fencepost.raft.core.entry import Entry"),
        ("transport.peers", "import fencepost"),
        ("transport.peers", "from .. import __version__"),
        ("resources.s3.adapter", "from ..http.adapter import HttpResource"),
        ("resources.common.audit", "from ..sqlite import tables"),
    ],
)
def test_a_planted_violation_is_found(module: str, source: str) -> None:
    assert len(complaints(source, module)) == 1


@pytest.mark.parametrize(
    ("module", "source"),
    [
        ("raft.core.messages", "from .entry import Entry\nfrom collections.abc import Sequence"),
        ("outbox.state.codec", "from ...base.token import FencingToken\nimport hashlib, json, msgspec"),
        ("resources.sqlite.adapter", "from ..common.errors import unavailable\nimport sqlite3"),
        ("transport.codec", "from ..outbox.state.codec import Command"),
        ("cli.commands.jepsen", "import click"),
    ],
)
def test_allowed_import_is_accepted(module: str, source: str) -> None:
    assert complaints(source, module) == []


def lazy_names_in_fields(source: str) -> set[str]:
    """Defining a dataclass looks up the types of its fields, even if they are strings, and so imports them."""
    tree = ast.parse(source)
    imports = [node for node in tree.body if isinstance(node, ast.Import | ast.ImportFrom)]
    lazy = {(each.asname or each.name).partition(".")[0] for node in imports if node.is_lazy for each in node.names}
    members = [member for node in ast.walk(tree) if isinstance(node, ast.ClassDef) for member in node.body]
    types = [part for member in members if isinstance(member, ast.AnnAssign) for part in ast.walk(member.annotation)]
    return lazy & {part.id for part in types if isinstance(part, ast.Name)}


@pytest.mark.slow
def test_no_field_of_a_class_makes_a_lazy_import_eager() -> None:
    assert lazy_names_in_fields("lazy from a import B, C\nclass D:\n    b: B | None") == {"B"}
    found = {str(path): lazy_names_in_fields(path.read_text(encoding="utf-8")) for path in module_files()}
    assert not {path: names for path, names in found.items() if names}, "import these under TYPE_CHECKING"


def lint_imports(sources: Path) -> subprocess.CompletedProcess[str]:
    program = Path(sys.executable).parent / "lint-imports"
    return run_process(
        [str(program), "--no-cache"], cwd=sources, env={**os.environ, "PYTHONPATH": str(sources / "src")}, exits=None
    )


FORBIDDEN = [
    ("base", "raft.core.entry"),
    ("raft.core", "raft.ports"),
    ("raft.node", "outbox.state.codec"),
    ("raft.node", "leases.state.codec"),
    ("raft.node", "api.method"),
    ("outbox.state", "outbox.dispatch.policy"),
    ("outbox.dispatch", "api.status"),
    ("outbox.service", "leases.state.codec"),
    ("storage", "transport.address"),
    ("storage", "outbox.state.codec"),
    ("transport", "raft.node.loop"),
    ("resources", "outbox.dispatch.policy"),
    ("client", "machines.protocols"),
    ("machines", "sources.rows"),
    ("sources", "server.ports"),
    ("server", "application.outbox"),
    ("application", "embedded.node"),
    ("embedded", "testing.virtual.clock"),
    ("testing", "jepsen.sim.world"),
    ("jepsen", "cli.output"),
    ("cli", "jepsen.rigs.proof.runner"),
]


@pytest.mark.slow
def test_import_linter_finds_planted_violations_behind_the_symbolic_links(tmp_path: Path) -> None:
    """If import-linter did not follow the symbolic links, its contracts would pass for any code."""
    sources = copy_sources(tmp_path / "sources")
    assert lint_imports(sources).returncode == 0
    for number, (package, imported) in enumerate(FORBIDDEN):
        sources.joinpath(*package.split("."), f"planted{number}.py").write_text(f"import fencepost.{imported}\n")
    (sources / "transport" / "there.py").write_text("from . import back\n")
    (sources / "transport" / "back.py").write_text("from . import there\n")
    report = " ".join(lint_imports(sources).stdout.split())
    for number, (package, imported) in enumerate(FORBIDDEN):
        assert f"fencepost.{package}.planted{number} -> fencepost.{imported}" in report
    assert "transport and client have no import circles BROKEN" in report
