"""The top-level source folders, their symbolic links in src/fencepost, and checkouts that lack the links."""

import importlib
import os
import shutil
import sys
from pathlib import Path

import pytest

from ..processes import run_process
from .image_context import IGNORE_FILE, ignore_list
from .tree import FOLDERS, PACKAGE, PUBLIC_MODULES, ROOT, copy_sources


def test_package_holds_only_public_modules_and_relative_links() -> None:
    links = {path.name: os.readlink(path) for path in PACKAGE.iterdir() if path.is_symlink()}
    assert links == {name: f"../../{name}" for name in FOLDERS}
    assert set(FOLDERS) == {path.parent.name for path in ROOT.glob("*/__init__.py")} - {"tests", "benchmarks"}
    files = {path.name for path in PACKAGE.iterdir() if not path.is_symlink()} - {"__pycache__"}
    assert files == {*PUBLIC_MODULES, "py.typed", "django"}


@pytest.mark.parametrize("folder", FOLDERS)
def test_every_folder_with_modules_is_a_package(folder: str) -> None:
    """A folder without __init__.py would silently be left out of the wheel."""
    holders = {path.parent for path in (ROOT / folder).rglob("*.py")}
    assert holders
    for holder in holders:
        assert (holder / "__init__.py").is_file(), f"{holder.relative_to(ROOT)} has no __init__.py"


@pytest.mark.parametrize("folder", FOLDERS)
def test_a_source_folder_cannot_be_imported_without_the_package_prefix(folder: str) -> None:
    """`import storage` must fail here as it does for a user, however pytest was started."""
    with pytest.raises(ModuleNotFoundError):
        importlib.import_module(folder)


def test_a_source_folder_could_be_imported_without_the_prefix_if_the_root_were_on_the_path() -> None:
    """Shows that `import storage` can succeed, so the test that expects it to fail really checks something."""
    run_process([sys.executable, "-c", "import storage"], cwd=ROOT)


def _without_links(target: Path) -> Path:
    checkout = copy_sources(target)
    for name in FOLDERS:
        link = checkout / "src" / "fencepost" / name
        text = os.readlink(link)
        link.unlink()
        link.write_text(text)  # Git writes such a text file instead of a link if core.symlinks is false.
    return checkout


SENTENCE = "this checkout has no symbolic links"


@pytest.mark.slow
def test_importing_from_a_checkout_without_links_says_so(tmp_path: Path) -> None:
    checkout = _without_links(tmp_path / "checkout")
    run = run_process(
        [sys.executable, "-c", "import fencepost"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(checkout / "src")},
        exits=None,
    )
    assert run.returncode != 0
    assert run.stderr.splitlines()[-1].startswith(f"ImportError: {SENTENCE}")


@pytest.mark.slow
def test_building_from_a_checkout_without_links_says_so(tmp_path: Path) -> None:
    checkout = _without_links(tmp_path / "checkout")
    run = run_process([sys.executable, "setup.py", "--quiet", "bdist_wheel"], cwd=checkout, exits=None)
    assert run.returncode != 0
    assert run.stderr.splitlines()[-1].startswith(SENTENCE)
    assert "Traceback" not in run.stderr
    assert not (checkout / "dist").exists()


@pytest.mark.slow
def test_a_build_without_some_folders_fails_and_names_them(tmp_path):
    checkout = copy_sources(tmp_path / "checkout")
    shutil.rmtree(checkout / "api")
    shutil.rmtree(checkout / "leases")
    (checkout / "leases").mkdir()
    run = run_process([sys.executable, "setup.py", "bdist_wheel"], cwd=checkout, text=False, exits=None)
    assert (run.returncode, run.stderr) == (1, b"these source folders are missing beside src: api, leases\n")


def test_an_image_build_sees_every_folder():
    assert IGNORE_FILE.read_text() == ignore_list(), "run make fix"
