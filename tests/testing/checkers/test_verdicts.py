"""Recorded histories with verdicts from an independent checker. FENCEPOST_HISTORIES names their folder."""

from pathlib import Path

import pytest

from fencepost.testing.checkers import STEPS_MAX, Status, Verdict, check, read_history

from ...cli.running import run

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def verdicts(histories_folder: Path) -> dict[Path, str]:
    rows = (histories_folder / "verdicts.tsv").read_text(encoding="utf-8").splitlines()
    return {histories_folder / file: verdict for file, verdict in (row.split("\t") for row in rows)}


def test_verdicts_match_reference(verdicts: dict[Path, str]) -> None:
    assert set(verdicts.values()) == {"ok", "illegal"}
    found = {}
    for path in verdicts:
        history = read_history(path)
        judgement = check(history.operations, history.model)
        found[path] = judgement.verdict.value
        # Stay far below the step limit, so that no verdict depends on it.
        assert judgement.steps < STEPS_MAX / 10, path
        for explanation in judgement.explanations:
            assert explanation.blocked is not None
    assert found == verdicts


@pytest.mark.endure
def test_verdicts_ignore_line_order(verdicts: dict[Path, str]) -> None:
    for path, verdict in verdicts.items():
        history = read_history(path)
        assert check(history.operations[::-1], history.model).verdict == verdict, path


def test_histories_without_results_are_legal(verdicts: dict[Path, str]) -> None:
    """With all outcomes unknown, every history is legal. So the illegal verdicts are caused by the results."""
    for path in verdicts:
        history = read_history(path)
        unheard = [operation._replace(status=Status.INFO, out=None) for operation in history.operations]
        assert check(unheard, history.model).verdict is Verdict.OK


def test_command_line_gives_same_verdicts(verdicts: dict[Path, str]) -> None:
    chosen = list(verdicts)[:4] + list(verdicts)[-7:]
    result = run("jepsen", "check", *map(str, chosen))
    assert result.stdout.splitlines() == [f"{path} {verdicts[path]}" for path in chosen]
    assert (result.stderr, result.exit_code) == ("", 8)
    legal = [path for path in chosen if verdicts[path] == "ok"]
    assert run("jepsen", "check", *map(str, legal)).exit_code == 0
