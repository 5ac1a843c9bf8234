"""The guides describe only today's product."""

from __future__ import annotations

import re

import pytest

from .tree import ROOT

DOCS = ROOT / "docs"
GUIDES = sorted(page for page in DOCS.rglob("*.md") if page.parent.name not in ("reference", "decisions"))

_HISTORY = re.compile(
    r"feature[\s-]+level|\blevel\s+\d|LEVEL_TOO_LOW"
    r"|(?<![\d.])0\.\d+\.\d+(?!\.?\d)"  # A release such as 0.3.0, but no part of an address.
    r"|\b(?:versions?|releases?)\s+(?:up\s+to\s+|before\s+)?0\.\d"
    r"|\b(?:earlier|older)\s+(?:version|release|leader|node|worker)",
    re.IGNORECASE,
)


def test_only_the_pages_on_upgrades_and_formats_mention_feature_levels_and_earlier_versions() -> None:
    mentions = {
        page.relative_to(DOCS).as_posix(): found
        for page in GUIDES
        if (found := _HISTORY.findall(page.read_text(encoding="utf-8")))
    }
    assert mentions.pop("upgrade.md")
    assert mentions.pop("formats.md")
    assert mentions == {}


@pytest.mark.parametrize(
    ("text", "is_history"),
    [
        ("From feature\nlevel 3", True),
        ("Tables from before 0.3.0.", True),
        ("Versions up to 0.2 did", True),
        ("Older leaders send none", True),
        ("Listen on 0.0.0.0 or 127.0.0.1", False),
        ("SQLite 3.50.7 takes 0.3 s", False),
    ],
)
def test_a_mention_of_history_is_recognised(text: str, is_history: bool) -> None:
    assert bool(_HISTORY.search(text)) is is_history
