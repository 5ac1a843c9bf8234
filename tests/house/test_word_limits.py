"""The manual stays short. Words are counted as by `wc -w`, including code and tables."""

from __future__ import annotations

from fnmatch import fnmatch

from .tree import ROOT

MANUAL_WORDS_MAX = 25_000
WORDS_MAX = {
    "README.md": 700,
    "docs/why.md": 500,
    "docs/quickstart.md": 900,
    "docs/bulk.md": 300,
    "docs/tls.md": 600,
    "docs/guarantees.md": 1_500,
    "docs/lifecycle.md": 1_200,
    "docs/resources/*.md": 700,
    "docs/http.md": 700,
    "docs/sources.md": 950,
    "docs/python.md": 1_500,
    "docs/leading.md": 1_000,
    "docs/embedding.md": 1_500,
    "docs/testing.md": 1_500,
    "docs/deploy.md": 1_000,
    "docs/members.md": 800,
    "docs/tuning.md": 1_000,
    "docs/monitoring.md": 1_500,
    "docs/backup.md": 1_500,
    "docs/security.md": 550,
    "docs/upgrade.md": 300,
    "docs/troubleshooting.md": 600,
    "docs/performance.md": 1_000,
    "docs/architecture.md": 1_200,
    "docs/decisions/*.md": 300,
    "docs/formats.md": MANUAL_WORDS_MAX,
}
WORDS = {
    page.relative_to(ROOT).as_posix(): len(page.read_text(encoding="utf-8").split())
    for page in [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    if page.parent.name != "reference"
}


def limit(page):
    return next((words for pattern, words in WORDS_MAX.items() if fnmatch(page, pattern)), 0)


def test_every_page_has_a_limit_and_keeps_it():
    assert {page: f"{words} > {limit(page)}" for page, words in WORDS.items() if words > limit(page)} == {}


def test_the_whole_manual_keeps_its_limit():
    manual = [words for page, words in WORDS.items() if page.startswith("docs/") and "/decisions/" not in page]
    assert 0 < sum(manual) < MANUAL_WORDS_MAX
