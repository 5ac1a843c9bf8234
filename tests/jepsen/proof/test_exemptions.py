"""The simulation exempts only what the manual tells its readers."""

import re
from pathlib import Path

JEPSEN = Path(__file__).resolve().parents[3] / "jepsen"


def test_each_exemption_quotes_the_manual():
    table = (JEPSEN / "README.md").read_text(encoding="utf-8").split("| The manual says |\n|--|--|\n")[1]
    for row in table.split("\n\n")[0].splitlines():
        sentence, page = re.search(r"\[(.+?)\]\(([^#)]+)", row).groups()
        assert sentence in " ".join((JEPSEN / page).read_text(encoding="utf-8").split()), row
