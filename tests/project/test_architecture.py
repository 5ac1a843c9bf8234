"""docs/contributing/architecture.md describes the source as it is."""

import re
import tomllib

from .reference import requests
from .tree import FOLDERS, ROOT, module_files

PAGE = (ROOT / "docs/contributing/architecture.md").read_text(encoding="utf-8")


def table(title: str) -> list[list[list[str]]]:
    """The words in backticks, by row and cell, of the table whose first column has this title."""
    (rows,) = re.findall(rf"^\| {title} \|.*\n\|--.*\n((?:\|.*\n)+)", PAGE, re.MULTILINE)
    return [[re.findall(r"`([^`]+)`", cell) for cell in row.split("|")[1:-1]] for row in rows.splitlines()]


def test_the_layout_has_the_layers_of_the_import_contract() -> None:
    contracts = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    (layers,) = (each["layers"] for each in contracts if each.get("containers") == ["fencepost"])
    shown = [[folder.rstrip("/") for folder in row[0]] for row in table("Folder")]
    assert shown == [layer.split(" | ") for layer in layers]
    assert {folder for row in shown for folder in row} == set(FOLDERS)


def test_every_path_exists() -> None:
    paths = re.findall(r"`(\w+/[\w./]*)`", PAGE)
    assert paths
    assert [path for path in paths if not (ROOT / path).exists()] == []


def test_each_admin_method_is_served_where_the_page_says() -> None:
    names = {request.__name__: request.method.name for request in requests()}
    served = {
        (names[request], "api/handlers" if path.parent == ROOT / "api/handlers" else path.relative_to(ROOT).as_posix())
        for path in module_files()
        if not path.is_relative_to(ROOT / "jepsen")  # The simulation adds methods of its own.
        for arguments in re.findall(r"@serves\(([^)]*)\)", path.read_text(encoding="utf-8"))
        for request in re.findall(r"(?:\w+\.)*(\w+)", arguments)
    }
    listed = {method: path for (path,), methods in table("Served in") for method in methods}
    assert served == set((dict.fromkeys(names.values(), "api/handlers") | listed).items())
