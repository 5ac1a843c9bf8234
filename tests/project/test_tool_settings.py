"""Tool settings that, if wrong, would let a check pass without checking anything."""

import json
import os
import sys
import tomllib
from pathlib import Path
from typing import Any

import pytest

from ..processes import run_process
from .tree import FOLDERS, ROOT, module_files


@pytest.fixture(scope="module")
def settings() -> dict[str, Any]:
    tools: dict[str, Any] = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["tool"]
    return tools


def test_pytest_imports_the_package_and_not_the_top_level_source_folders(settings: dict[str, Any]) -> None:
    options = settings["pytest"]["ini_options"]
    assert options["pythonpath"] == ["src"]
    assert "--import-mode=importlib" in options["addopts"]


def test_mypy_checks_the_package_by_name(settings: dict[str, Any]) -> None:
    assert settings["mypy"]["strict"] is True
    assert settings["mypy"]["packages"] == ["fencepost"]
    assert settings["mypy"]["mypy_path"] == "src"


def test_pyright_is_configured_with_the_real_folders_and_not_their_links(settings: dict[str, Any]) -> None:
    assert set(FOLDERS) <= set(settings["pyright"]["include"])


@pytest.mark.endure
def test_coverage_counts_modules_that_nobody_imports(tmp_path: Path) -> None:
    """Runs coverage on a program that imports almost nothing. The report must still list every module."""
    data = f"--data-file={tmp_path / 'data'}"
    (tmp_path / "nothing.py").write_text("import fencepost\n")
    report = tmp_path / "report.json"
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "src")}
    coverage = [sys.executable, "-m", "coverage"]
    for command in (["run", data, str(tmp_path / "nothing.py")], ["json", "--quiet", data, "-o", str(report)]):
        run_process([*coverage, *command], cwd=ROOT, env=environment)
    counted = set(json.loads(report.read_text())["files"])
    assert {str(path.relative_to(ROOT)) for path in module_files()} <= counted


def test_dependencies_are_explained_in_a_design_decision_page() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    pages = "\n".join(path.read_text(encoding="utf-8") for path in (ROOT / "docs" / "decisions").glob("*.md"))
    extras = [extra for name, extra in project["optional-dependencies"].items() if name not in ("test", "dev")]
    for requirement in [*project["dependencies"], *(each for extra in extras for each in extra)]:
        name = requirement.split(">=")[0]
        assert f"`{name}`" in pages, f"no page in docs/decisions names `{name}`"
