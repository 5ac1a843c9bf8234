"""Every example is run by a page of the manual."""

from .documents import blocks
from .tree import ROOT


def test_every_example_is_run_by_a_page() -> None:
    examples = {path.parent.name for path in (ROOT / "examples").glob("*/*.py")}
    found = [block for page in (ROOT / "docs").rglob("*.md") for block in blocks(page, ROOT)]
    assert examples
    assert {block.example for block in found if block.example and not block.not_executed} == examples
