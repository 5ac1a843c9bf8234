"""Fixtures that build the wheel and install it into a fresh environment."""

import os
import site
import subprocess
import sys
import venv
from pathlib import Path

import pytest

from ..processes import run_process
from .tree import FOLDERS, copy_sources

STEP_TIMEOUT_S = 240

USER_MODULES = (*FOLDERS, "tests")
"""Top-level module names that a user's project may also have."""


def run(*command: str | Path, cwd: Path, **variables: str) -> str:
    """Run a command and return its output. If it fails, fail the test with that output."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "COV_"))}
    return run_process(command, cwd=cwd, env=kept | variables, stderr=subprocess.STDOUT, timeout=STEP_TIMEOUT_S).stdout


@pytest.fixture(scope="session")
def wheel(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Build the wheel from a copy of the sources, with the installed setuptools so that no index is needed."""
    place = tmp_path_factory.mktemp("build")
    sources = copy_sources(place / "sources")
    # Without --wheel or --sdist, `build` makes the wheel from the sdist and not from the tree.
    run(sys.executable, "-m", "build", "--no-isolation", "--outdir", place / "dist", sources, cwd=place)
    (built,) = (place / "dist").glob("*.whl")
    return built


@pytest.fixture(scope="session")
def owner(wheel: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The interpreter of a fresh environment that holds the wheel and a user's own modules."""
    place = tmp_path_factory.mktemp("owner") / "venv"
    venv.create(place, symlinks=True)
    python = place / "bin" / "python"
    packages = Path(run(python, "-c", "import sysconfig; print(sysconfig.get_path('purelib'))", cwd=place).strip())
    for name in USER_MODULES:
        (packages / f"{name}.py").write_text("OWNER = 'not fencepost'\n")
    run(
        sys.executable,
        "-m",
        "pip",
        "--python",
        python,
        "install",
        "--no-index",
        "--no-deps",
        "--no-compile",
        wheel,
        cwd=place,
    )
    # The dependencies come from the environment that runs the tests. A line in a .pth file adds a folder without
    # reading that folder's own .pth files, so an editable fencepost there is not importable.
    (packages / "lent.pth").write_text("".join(f"{path}\n" for path in site.getsitepackages()))
    return python
