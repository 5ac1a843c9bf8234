"""The public names: all there, documented, and loaded only when used."""

import inspect
import re
import sys
from pathlib import Path

import pytest

import fencepost
import fencepost.plugin
import fencepost.testing
from fencepost.base.errors import all_errors

from ..processes import run_process
from .tree import FOLDERS


@pytest.mark.parametrize("name", [name for name in fencepost.__all__ if name != "__version__"])
def test_every_public_name_is_there_and_documented(name: str) -> None:
    value = getattr(fencepost, name)
    assert value.__name__ == name, "each thing has one public name"
    assert value.__doc__, f"{name} says nothing about itself"


def test_importing_the_package_brings_in_nothing_else() -> None:
    program = (
        "import sys; before = set(sys.modules); import fencepost;"
        "print(*sorted({name.partition('.')[0] for name in set(sys.modules) - before}))"
    )
    output = run_process([sys.executable, "-c", program]).stdout
    foreign = set(output.split()) & {"click", "rich", "uvloop", "msgspec", "msgpack", "asyncio", "structlog"}
    assert not foreign


def test_every_error_that_a_public_docstring_names_is_exported():
    classes = [getattr(fencepost, name) for name in fencepost.__all__]
    methods = [each for cls in classes for _, each in inspect.getmembers(cls, inspect.isfunction)]
    words = set(re.findall(r"\w+", " ".join(each.__doc__ or "" for each in classes + methods)))
    named = words & {error.__name__ for error in all_errors().values()}
    assert "WrongState" in named
    assert named <= set(fencepost.__all__)


def test_every_client_error_and_fence_error_is_exported():
    roots = (fencepost.ClientError, fencepost.FenceError)
    assert {error.__name__ for error in all_errors().values() if issubclass(error, roots)} <= set(fencepost.__all__)


def test_every_class_that_the_python_guides_name_is_exported():
    root = Path(__file__).parents[2]
    sources = [
        path.read_text()
        for part in set(FOLDERS) - {"storage", "testing", "jepsen", "cli"}
        for path in (root / part).rglob("*.py")
    ]
    classes = set(re.findall(r"^class (\w+)", "\n".join(sources), re.MULTILINE))
    pages = [path.read_text() for path in (root / "README.md", *(root / "docs").rglob("*.md"))]
    guides = [page for page in pages if re.search(r"from fencepost(\.testing)? import", page)]
    named = classes & set(re.findall(r"`(?:fencepost\.)?([A-Z]\w+)[`(.]", "\n".join(guides)))
    # Ignore classes that the guide itself defines.
    named -= set(re.findall(r"^class (\w+)", "\n".join(guides), re.MULTILINE))
    assert "Node" in named
    assert named <= {*fencepost.__all__, *fencepost.testing.__all__, *fencepost.plugin.__all__}
