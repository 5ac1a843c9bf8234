"""The reference lists every cause that a finding can have, and no other."""

import ast
import re

from ...project.tree import ROOT

MAKERS = (
    *ROOT.glob("outbox/health/*.py"),
    ROOT / "api/findings.py",
    ROOT / "server/drill/permits.py",
    ROOT / "server/hold/state.py",
)
OTHER_WORDS = {"resource", "source", "node", "days", "h", "s", "behind", "has", "have", "leader", "failed", "fencepost"}
"""The one-word texts of those modules that are not causes."""


def words_in(path):
    texts = [each.value for each in ast.walk(ast.parse(path.read_text())) if isinstance(each, ast.Constant)]
    return {each for each in texts if isinstance(each, str) and re.fullmatch("[a-z]+(-[a-z]+)*", each)}


def test_reference_lists_exactly_the_causes_of_findings():
    tables = re.findall(r"^\| Cause \|.*\n((?:\|.*\n)+)", (ROOT / "docs/reference/health.md").read_text(), re.MULTILINE)
    cells = [row.split("|")[1] for table in tables for row in table.splitlines()]
    listed = set(re.findall("`(.+?)`", " ".join(cells)))
    assert listed == set().union(*(words_in(path) for path in MAKERS if "Finding" in path.read_text())) - OTHER_WORDS
