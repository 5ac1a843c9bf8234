"""Paths and file lists of the source tree, for tests that inspect it."""

import shutil
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
PACKAGE = ROOT / "src" / "fencepost"
FOLDERS = tuple(sorted(path.name for path in PACKAGE.iterdir() if path.is_symlink()))
"""The real folders behind the links in src/fencepost."""

PUBLIC_MODULES = ("__init__.py", "plugin.py", "guards.py", "__main__.py")
"""The public modules, which are real files in src/fencepost."""

DJANGO_APPLICATION = PACKAGE / "django"

RIGS = ROOT / "jepsen" / "rigs"
"""The only source that the wheel leaves out."""

BUILD_FILES = ("pyproject.toml", "setup.py", "README.md", "LICENSE")


def module_files() -> Iterator[Path]:
    """Every module of the package by its real path, except those in PUBLIC_MODULES."""
    for folder in FOLDERS:
        yield from sorted((ROOT / folder).rglob("*.py"))


def files_of_the_tests() -> Iterator[Path]:
    """Every Python file of the tests."""
    yield from sorted((ROOT / "tests").rglob("*.py"))


def package_files() -> set[str]:
    """What a wheel must hold, as paths below site-packages."""
    found = {f"fencepost/{path.relative_to(ROOT).as_posix()}" for path in module_files() if RIGS not in path.parents}
    found |= {f"fencepost/{path.relative_to(ROOT)}" for path in (ROOT / "server/http/page").glob("*.*")}
    found |= {f"fencepost/{path.relative_to(PACKAGE)}" for path in DJANGO_APPLICATION.rglob("*.py")}
    others = (*PUBLIC_MODULES, "py.typed", "cli/explanations.toml")
    return found | {f"fencepost/{name}" for name in others}


def copy_sources(target: Path) -> Path:
    """Copy the build's inputs, preserving symbolic links, so that building leaves nothing in the repository."""
    target.mkdir(parents=True)
    for name in BUILD_FILES:
        shutil.copy(ROOT / name, target / name)
    litter = shutil.ignore_patterns("__pycache__", "*.egg-info")
    for name in (*FOLDERS, "src"):
        shutil.copytree(ROOT / name, target / name, symlinks=True, ignore=litter)
    return target


def example_files(name: str) -> list[tuple[Path, str]]:
    """The source files of ``examples/NAME`` by relative path, without the data that a run has left there."""
    folder = ROOT / "examples" / name
    paths = sorted(path for path in folder.rglob("*") if path.suffix in (".py", ".toml", ".html", ".mako", ".ini"))
    return [(path.relative_to(folder), path.read_text(encoding="utf-8")) for path in paths]
