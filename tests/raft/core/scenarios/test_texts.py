"""Runs every scenario text and compares the output with the expectations in it."""

from pathlib import Path

import pytest

from .texts import FOLDER, differences, parse

TEXTS = sorted(FOLDER.glob("*.txt"))


@pytest.mark.scenario("S08", "S15", "S16", "S23", "S24", "S25", "S26", "S27", "S28", "S29", "S30")
@pytest.mark.parametrize("path", TEXTS, ids=[path.stem for path in TEXTS])
def test_scenario_output_matches_its_text(path: Path) -> None:
    found = differences(path.read_text())
    assert not found, f"{path.name}, {found[0]}"


def test_scenario_texts_are_not_trivial() -> None:
    assert len(TEXTS) >= 10
    for path in TEXTS:
        parts = parse(path.read_text())
        assert len(parts) >= 5, path.name
        assert any(part.expected != ["ok"] for part in parts), path.name


def test_directive_without_separator_is_refused() -> None:
    with pytest.raises(ValueError, match="line 2"):
        parse("\ncluster n1\n")
