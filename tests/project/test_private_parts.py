"""The decision page lists every name with an underscore that the package takes from a library."""

import ast
import re
from collections.abc import Iterator

import pytest

from .tree import DJANGO_APPLICATION, RIGS, ROOT, module_files

DOCUMENTED = {"_asdict", "_replace", "_make", "_fields", "_exit", "_getframe", "_current_frames"}
"""Python documents these names, although they begin with an underscore."""
LIBRARY = re.compile(
    r'(?:import |from |")(?:sqlalchemy|alembic|psycopg|asyncpg|aiosqlite|django|flask|werkzeug|redis|nats|gevent|uvloop'
    r"|uvicorn|gunicorn|hypercorn|uwsgi|starlette|asgiref|aiohttp)"
)
"""A file that names one of these may use an attribute of it whose name one of our own classes has too."""
OURS_BESIDE_LIBRARIES = {
    "_asgi",
    "_guarantees",
    "_has_secret",
    "_open",
    "_payloads",
    "_running",
    "_server",
    "_to_machine",
}
"""The attributes that those files take from our own classes."""
PRIVATE = re.compile(r"_[a-zA-Z]\w*")


def defined(text: str) -> set[str]:
    return {name for start in ("def ", "class ", r"self\.", "\n    ") for name in re.findall(rf"{start}(_\w+)", text)}


def taken(text: str, ours: set[str]) -> Iterator[str]:
    imported, tree = set(), ast.parse(text)
    for node in ast.walk(tree):
        match node:
            case ast.Import(names) | ast.ImportFrom(names=names, level=0):
                imported |= {each.asname or each.name for each in names}
                yield from ".".join([getattr(node, "module", ""), *(each.name for each in names)]).split(".")
            case ast.Attribute(owner, name) if name not in ours and getattr(owner, "id", "") not in ("self", "cls"):
                yield name
            case ast.Call(ast.Name("getattr" | "hasattr" | "setattr"), [_, ast.Constant(str(name)), *_]):
                yield from {name} - ours
            case ast.ClassDef(bases=[base, *_]) if ast.unparse(base).split(".")[0] in imported and LIBRARY.search(text):
                yield from shared_with_base(node)


def shared_with_base(subclass: ast.ClassDef) -> set[str]:
    """What a class sets and never reads, or reads and never sets, is meant for its base or comes from there."""
    read, written = set(), set()
    for node in ast.walk(subclass):
        match node:
            case ast.Attribute(ast.Name("self"), name, ast.Load()):
                read.add(name)
            case ast.Attribute(ast.Name("self"), name) | ast.FunctionDef(name) | ast.AsyncFunctionDef(name):
                written.add(name)
            case ast.AnnAssign(ast.Name(name)):
                written.add(name)
    return read ^ written


def private_parts(text: str, everywhere: set[str]) -> set[str]:
    """``everywhere`` has the private names that any of our files defines."""
    ours = DOCUMENTED | everywhere
    if "import" in text and LIBRARY.search(text):
        ours = DOCUMENTED | defined(text) | OURS_BESIDE_LIBRARIES
    elif ours.issuperset(re.findall(r'[."](_[a-z]\w*)', text)) and not re.search(
        r"\n(from [^.]|import).*\b_[a-z]", text
    ):
        return set()  # Parsing every file would take seconds.
    return set(filter(PRIVATE.fullmatch, taken(text, ours)))


@pytest.mark.slow
def test_the_page_lists_every_private_name_with_its_file() -> None:
    rows = (ROOT / "docs/decisions/private-parts.md").read_text().splitlines()
    paths = [path for path in (*module_files(), *DJANGO_APPLICATION.rglob("*.py")) if RIGS not in path.parents]
    texts = {path.relative_to(ROOT): path.read_text() for path in paths}
    everywhere = defined("".join(texts.values()))
    unlisted = [
        f"{path}: {name}"
        for path, text in texts.items()
        for name in sorted(private_parts(text, everywhere))
        if not any(
            re.search(rf"\b{name}\b", row) and (path.name in row or f"`{path.parts[0]}/`" in row) for row in rows
        )
    ]
    assert not unlisted, "list these on the page; if a name is our own, add it to OURS_BESIDE_LIBRARIES"


@pytest.mark.parametrize(
    ("source", "found"),
    [
        ("engine._secret", {"_secret"}),
        ('getattr(engine, "_secret", None)', {"_secret"}),
        ("\nfrom json._secret import loads", {"_secret"}),
        ("\nfrom json import _secret", {"_secret"}),
        ("link._transport, row._replace()", set()),
        ("import asyncpg\nconnection._transport", {"_transport"}),
        ("from redis import Redis\nclass Own(Redis):\n  def _hook(self): self._base", {"_hook", "_base"}),
        ("from redis import Redis\nclass Own(Redis):\n  def _again(self): self._again()", set()),
    ],
)
def test_each_way_to_use_a_private_name_is_found(source: str, found: set[str]) -> None:
    assert private_parts(source, {"_transport"}) == found
