"""The pytest plugin, tested by running pytest on a user's file in a subprocess."""

import os
import sys
import textwrap
from importlib.metadata import entry_points
from pathlib import Path

import pytest

from ...processes import run_process

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]
MODULE = "fencepost.testing.contracts.plugin"

WORLD = """
    import threading
    import pytest
    from fencepost import Permanent
    from fencepost.testing import World

    class Notes(World):
        refused_payload = b'{"cents":-1}'
        def __init__(self):
            self.notes = []
        def node(self):
            return self.note
        def note(self, context, payload):
            if payload["cents"] < 0:
                raise Permanent("no")
            self.notes.append(context.operation_id)
        def effects(self):
            return self.notes
"""


def run_pytest(folder: Path, text: str, *options: str) -> str:
    (folder / "test_notes.py").write_text(textwrap.dedent(WORLD) + textwrap.dedent(text))
    # Load the plugin explicitly if the installed package has no entry point for it.
    installed = {each.value: each.name for each in entry_points(group="pytest11")}
    named = [] if installed.pop(MODULE, None) else ["-p", MODULE]
    named += [f"-pno:{name}" for name in installed.values()]  # Other plugins take seconds to import.
    run = run_process(
        [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", "--strict-markers", *named, *options],
        cwd=folder,
        env={**os.environ, "PYTHONPATH": str(ROOT / "src"), "COLUMNS": "160"},
        exits=None,
    )
    return run.stdout + run.stderr


@pytest.mark.endure
def test_fixture_fails_on_violation_and_prints_summary(tmp_path: Path) -> None:
    printed = run_pytest(
        tmp_path,
        """
        def test_naked(effect_contract):
            assert effect_contract(Notes, "naked").shown == "naked"

        def test_keyed(effect_contract):
            effect_contract(Notes, "keyed")
        """,
    )
    assert "1 failed, 1 passed" in printed
    assert "violated      the same id twice" in printed
    assert "Notes: naked declared, naked shown; 3 held" in printed
    assert "Notes: keyed declared, naked shown;" in printed


def test_marker_makes_one_test_per_contract_check(tmp_path: Path) -> None:
    printed = run_pytest(
        tmp_path,
        """
        @pytest.mark.effect_contract(Notes, "keyed")
        def test_notes(contract_cell):
            assert contract_cell.verdict == "held"
        """,
        *("-rA", "-k", "one-effect or same-id-twice or query"),
    )
    assert "PASSED test_notes.py::test_notes[one-effect]" in printed
    assert "ERROR test_notes.py::test_notes[same-id-twice]" in printed
    assert "not promised: no query is declared" in printed
    assert "1 passed, 2 skipped" in printed


def test_missing_marker_is_reported(tmp_path: Path) -> None:
    printed = run_pytest(tmp_path, "def test_notes(contract_cell): pass")
    assert "has no @pytest.mark.effect_contract(make, guarantee)" in printed


def test_plugin_imports_lazily() -> None:
    program = (
        f"import sys, pytest; before = set(sys.modules); import {MODULE};"
        "print(*sorted(name for name in set(sys.modules) - before))"
    )
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "src")}
    run = run_process([sys.executable, "-c", program], env=environment)
    assert set(run.stdout.split()) == {"fencepost", "fencepost.testing", "fencepost.testing.contracts", MODULE}


@pytest.mark.parametrize("name", ["CellReport", "ContractViolated", "NotShown", "Report", "Verdict", "World"])
def test_every_public_name_of_testing_is_documented(name: str) -> None:
    import fencepost.testing

    assert name in fencepost.testing.__all__
    assert getattr(fencepost.testing, name).__doc__
