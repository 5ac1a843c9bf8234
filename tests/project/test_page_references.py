"""Pages that comments and messages refer to exist."""

import re

import pytest

from .tree import ROOT, files_of_the_tests, module_files


@pytest.mark.slow
def test_every_page_named_in_the_source_exists() -> None:
    named = {
        (path.relative_to(ROOT).as_posix(), page)
        for path in [*module_files(), *files_of_the_tests()]
        for page in re.findall(r"\b(?:docs|tests|jepsen)/[\w/-]+\.md", path.read_text(encoding="utf-8"))
    }
    assert named
    assert sorted((path, page) for path, page in named if not (ROOT / page).exists()) == []
