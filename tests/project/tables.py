"""Fills the last column of tests/scenarios.md and tests/requirements.md from the tests' markers."""

import ast
from collections import defaultdict
from collections.abc import Iterator
from functools import cache

from .tree import ROOT

MARKERS = {"scenarios.md": "scenario", "requirements.md": "requirement"}


def marked(body: list[ast.stmt], place: str) -> Iterator[tuple[str, str, str]]:
    """Yield (marker name, marker argument, test name) for each marker in the body of a module or class."""
    for node in body:
        name, expressions = place, getattr(node, "decorator_list", [])
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            name = f"{place}::{node.name}"
        elif isinstance(node, ast.Assign) and ast.unparse(node.targets[0]) == "pytestmark":
            expressions = getattr(node.value, "elts", [node.value])
        for call in expressions:
            if isinstance(call, ast.Call) and getattr(call.func, "attr", "") in MARKERS.values():
                yield from ((call.func.attr, str(ast.literal_eval(each)), name) for each in call.args)
        if isinstance(node, ast.ClassDef):
            yield from marked(node.body, name)


@cache
def covering() -> dict[tuple[str, str], list[str]]:
    """Map each (marker name, marker argument) to the tests that carry that marker."""
    found = defaultdict(list)
    for path in sorted((ROOT / "tests").rglob("*.py")):
        source = path.read_text(encoding="utf-8")
        if any(f"mark.{marker}(" in source for marker in MARKERS.values()):
            for marker, item, test in marked(ast.parse(source).body, path.relative_to(ROOT / "tests").as_posix()):
                found[marker, item].append(test)
    return dict(found)


def cells(line: str) -> list[str]:
    """The cells of a table's body row, or none for any other line."""
    row = [cell.strip() for cell in line[1:-1].split("|")] if line.startswith("| ") else []
    return row if row and row[0] not in ("id", "no.") else []


def generated(page: str) -> str:
    lines = []
    for line in (ROOT / "tests" / page).read_text(encoding="utf-8").splitlines():
        if row := cells(line):
            tests = ", ".join(f"`{test}`" for test in covering().get((MARKERS[page], row[0]), []))
            line = f"| {' | '.join([*row[:-1], tests])} |"
        lines.append(line + "\n")
    return "".join(lines)


if __name__ == "__main__":
    for page in MARKERS:
        (ROOT / "tests" / page).write_text(generated(page), encoding="utf-8")
