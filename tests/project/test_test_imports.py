"""No module of the tests imports a test module. Shared code belongs in a helper module."""

import ast
import re

import pytest

from .tree import ROOT

# Parsing every file would take seconds, so this finds the import statements first.
IMPORT = re.compile(r"^ *((?:from (?:\.|tests\b)[\w.]* import|import tests\b) ?(?:\([^)]*\)|.*))", re.MULTILINE)


def imported_test_modules(source: str) -> list[str]:
    found = []
    for text in IMPORT.findall(source):
        if "test_" in text:
            statement = ast.parse(text).body[0]
            names = [getattr(statement, "module", None) or "", *(alias.name for alias in statement.names)]
            found += [part for name in names for part in name.split(".") if part.startswith("test_")]
    return found


def test_no_test_module_is_imported() -> None:
    found = {
        str(path.relative_to(ROOT)): names
        for path in ROOT.glob("tests/**/*.py")
        if (names := imported_test_modules(path.read_text(encoding="utf-8")))
    }
    assert found == {}


@pytest.mark.parametrize(
    "source",
    [
        "from . import test_log",
        "from . import (\n    world,\n    test_log as log,\n)",
        "from ..core.test_log import entries",
        "def f():\n    from tests.raft import test_log",
        "import tests.raft.test_log",
    ],
)
def test_each_form_of_import_is_found(source: str) -> None:
    assert imported_test_modules(source) == ["test_log"]
