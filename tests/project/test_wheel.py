"""The wheel that users install, built from the sdist as it would be for a release."""

import shutil
import venv
import zipfile
from pathlib import Path

import pytest

from fencepost import __version__

from .tree import FOLDERS, ROOT, package_files
from .wheel_fixtures import USER_MODULES, run
from .wheel_fixtures import owner as owner
from .wheel_fixtures import wheel as wheel

pytestmark = pytest.mark.endure

RUN_AGAINST_WHEEL = (
    *("tests/raft/core/test_scenarios.py", "tests/raft/core/test_election.py"),
    *("tests/outbox/state/test_machine.py", "tests/outbox/state/test_snapshot.py"),
    *(
        "tests/storage/log/test_contract.py",
        "tests/transport/wire/test_framing.py",
        "tests/transport/wire/test_codec.py",
    ),
)
"""A selection of quick tests from the core, the outbox, storage and transport."""


def test_the_wheel_holds_the_modules_of_the_folders_and_nothing_else(wheel: Path) -> None:
    names = {name for name in zipfile.ZipFile(wheel).namelist() if not name.endswith("/")}
    information = {name for name in names if name.split("/")[0] == f"fencepost-{__version__}.dist-info"}
    assert information
    assert names - information == package_files()


def test_pytest_finds_its_plugin_in_the_wheel(wheel: Path) -> None:
    declared = zipfile.ZipFile(wheel).read(f"fencepost-{__version__}.dist-info/entry_points.txt").decode()
    assert "[pytest11]\nfencepost = fencepost.testing.contracts.plugin" in declared


def test_users_modules_do_not_collide_with_ours(owner: Path, tmp_path: Path) -> None:
    program = "\n".join(
        [
            *(f"import {name}; assert {name}.OWNER == 'not fencepost', {name}" for name in USER_MODULES),
            "import importlib, pathlib, sys, fencepost",
            *(f"importlib.import_module('fencepost.{folder}')" for folder in FOLDERS),
            "home = pathlib.Path(fencepost.__file__).resolve()",
            "assert home.is_relative_to(pathlib.Path(sys.prefix).resolve()), home",
        ]
    )
    run(owner, "-c", program, cwd=tmp_path)


def test_every_module_of_the_wheel_can_be_imported(owner: Path, tmp_path: Path) -> None:
    names = sorted(
        name.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
        for name in package_files()
        if name.endswith(".py") and not name.endswith("__main__.py")
    )
    run(owner, "-c", f"import importlib\nfor name in {names!r}: importlib.import_module(name)", cwd=tmp_path)


UNWANTED = (
    *("click", "rich", "uvloop", "prometheus_client", "opentelemetry", "textual"),
    *("asyncpg", "redis"),
    *("http.server", "http.client", "urllib.request", "aiohttp", "h11", "httptools"),
    *("fencepost.cli", "fencepost.jepsen", "fencepost.testing"),
)


def loaded_after(statement: str, python: Path, cwd: Path) -> set[str]:
    program = f"import sys\n{statement}\nprint(*sys.modules)"
    return set(run(python, "-c", program, cwd=cwd).split())


def test_import_fencepost_loads_no_command_line_http_metrics_or_tui_library(owner: Path, tmp_path: Path) -> None:
    before = loaded_after("", owner, tmp_path)
    loaded = loaded_after("import fencepost", owner, tmp_path) - before
    assert "fencepost" in loaded
    assert not loaded & set(UNWANTED)


def test_the_fencepost_executable_is_installed(owner: Path, tmp_path: Path) -> None:
    assert __version__ in run(owner.parent / "fencepost", "--version", cwd=tmp_path)


def test_a_selection_of_tests_passes_against_the_wheel(owner: Path, tmp_path: Path) -> None:
    """Only the tests are copied, so they cannot import the source tree."""
    shutil.copytree(ROOT / "tests", tmp_path / "tests", ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    pytest_options = ("-o", "pythonpath=", "-p", "no:cacheprovider", "-q", "--basetemp", tmp_path / "temporary")
    printed = run(owner, "-m", "pytest", *pytest_options, *RUN_AGAINST_WHEEL, cwd=tmp_path)
    assert " passed" in printed.splitlines()[-1], printed


def test_wheel_installs_with_its_declared_dependencies(wheel: Path, tmp_path: Path) -> None:
    """The dependencies come from the package index, as they do for a user."""
    venv.create(tmp_path / "venv", with_pip=True, symlinks=True)
    python = tmp_path / "venv" / "bin" / "python"
    run(python, "-m", "pip", "install", "--quiet", wheel, cwd=tmp_path)
    run(python, "-m", "pip", "check", cwd=tmp_path)
    assert __version__ in run(python.parent / "fencepost", "--version", cwd=tmp_path)
