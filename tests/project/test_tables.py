"""tests/scenarios.md and tests/requirements.md are complete and agree with the tests' markers."""

import ast
import re

import pytest

from .tables import MARKERS, cells, covering, generated, marked
from .tree import ROOT

ITEMS = {"scenarios.md": [f"S{n:02d}" for n in range(1, 60)], "requirements.md": [str(n) for n in range(1, 134)]}


def rows(page):
    return list(filter(None, map(cells, generated(page).splitlines())))


@pytest.mark.slow
@pytest.mark.parametrize("page", MARKERS)
def test_the_tables_of_scenarios_and_requirements_match_the_test_markers(page):
    assert (ROOT / "tests" / page).read_text(encoding="utf-8") == generated(page), "run make fix"


@pytest.mark.slow
@pytest.mark.parametrize("page", MARKERS)
def test_every_scenario_and_requirement_is_listed_once_and_in_order(page):
    assert [row[0] for row in rows(page)] == ITEMS[page]
    assert {item for marker, item in covering() if marker == MARKERS[page]} <= set(ITEMS[page])


@pytest.mark.parametrize("page", MARKERS)
def test_every_scenario_and_requirement_has_a_test_or_a_manual_page(page):
    assert [row[0] for row in rows(page) if not row[-1] and not row[-2].startswith("page: ")] == []


def test_every_source_path_named_in_the_requirements_table_exists():
    for row in rows("requirements.md"):
        for place in re.findall(r"`((?:raft|storage|transport|resources|runtime|cli|jepsen)/[\w./-]*)`", row[2]):
            assert (ROOT / place).exists(), f"{row[0]}: {place} does not exist"


def test_pytest_markers_on_modules_and_methods_are_collected():
    source = "pytestmark = [mark.requirement(7)]\nclass TestA:\n  @mark.scenario('S01')\n  def test_b(self): ..."
    assert list(marked(ast.parse(source).body, "f")) == [
        ("requirement", "7", "f"),
        ("scenario", "S01", "f::TestA::test_b"),
    ]
