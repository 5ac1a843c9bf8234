"""The plugin of the manual, and a way to install it."""

import sys

import pytest

from ..project.documents import blocks
from ..project.tree import ROOT

PAGES = ROOT / "docs" / "resources"
TUTORIAL = {block.file: block.text for block in blocks(PAGES / "add-a-resource.md", ROOT)}
SPOOL, LETTERS = TUTORIAL["spool/fencepost_spool.py"], TUTORIAL["resources.toml"]


@pytest.fixture
def install(tmp_path, monkeypatch):
    """Yield a function that puts a plugin package on disk as an installer would, and returns its directory."""

    def install(source, package="spool_one", kind="spool"):
        info = tmp_path / package / f"{package}-1.0.dist-info"
        info.mkdir(parents=True)
        (info / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {package}\nVersion: 1.0\n")
        (info / "entry_points.txt").write_text(f"[fencepost.resources]\n{kind} = {package}:Settings\n")
        (info.parent / f"{package}.py").write_text(source)
        monkeypatch.syspath_prepend(info.parent)
        return info.parent

    yield install
    sys.modules.pop("spool_one", None)
