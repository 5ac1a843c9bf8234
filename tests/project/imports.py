"""The import rules that are finer than the contracts in pyproject.toml. Lazy and type-only imports count too."""

import ast
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from .tree import FOLDERS, ROOT


class Import(NamedTuple):
    importer: str
    """The importing module, dotted, without `fencepost.`: `raft.core.step`."""
    imported: str
    """The absolute dotted name of the imported module, such as `storage.disk` or `asyncio`."""
    line: int
    inside: bool
    """Whether `imported` is a module (or a name in a module) of the package."""


def module_name(path: Path, root: Path) -> str:
    parts = list(path.relative_to(root).with_suffix("").parts)
    if parts[-1] == "__init__":
        parts.pop()
    return ".".join(parts)


def imports_of(source: str, module: str, *, is_package: bool) -> Iterator[Import]:
    """Every import in `source`, at any nesting depth."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield Import(module, alias.name, node.lineno, inside=alias.name.split(".")[0] == "fencepost")
        elif isinstance(node, ast.ImportFrom):
            for alias in node.names:
                if node.level == 0:
                    name = node.module or ""
                    yield Import(module, name, node.lineno, inside=name.split(".")[0] == "fencepost")
                    continue
                base = module.split(".") if is_package else module.split(".")[:-1]
                if node.level > 1:
                    base = base[: len(base) - (node.level - 1)]
                target = [*base, *(node.module.split(".") if node.module else []), alias.name]
                yield Import(module, ".".join(target), node.lineno, inside=True)


CORE_MAY_USE = frozenset({"__future__", "dataclasses", "enum", "typing", "collections"})
STATE_MAY_USE = CORE_MAY_USE | {
    *("google_crc32c", "hashlib", "json", "msgspec", "msgpack"),
    *("bisect", "functools", "heapq", "itertools", "math", "operator", "struct"),
}
PURE = {
    # The first match decides. The index is part of state machines, and reads only ``sys.byteorder``.
    "raft.core.id_index": STATE_MAY_USE | {"array", "sys", "xxhash"},
    **dict.fromkeys(("base.errors", "base.token", "base.units"), CORE_MAY_USE),
    "raft.core": CORE_MAY_USE | {"msgspec"},
    "outbox.state": STATE_MAY_USE | {"re"},
    "base.values": STATE_MAY_USE | {"contextlib", "decimal", "re", "shlex"},
}
"""The libraries that the pure parts may use. Other parts may use any, except those that ONLY_IN reserves."""
ONLY_IN = {"click": "cli", "rich": "cli", "uvloop": "cli", "prometheus_client": "server"}
ONLY_THESE = {
    ("raft.core", "base"): ("base.errors", "base.token", "base.units"),
    ("transport", "outbox.state"): ("outbox.state.codec", "outbox.state.command_state"),
    ("client", "outbox.state"): ("outbox.state.codec", "outbox.state.command_state", "outbox.state.on_end"),
    # The first is the dispatcher's interface for sources. The others are tools, which hold none of its state.
    ("sources", "outbox.dispatch"): tuple(f"outbox.dispatch.{x}" for x in ("sources", "proposing", "health", "calls")),
}
"""For an importer and a package, the only modules of that package that the importer may use."""
APPLICATIONS = (
    "jepsen.rigs.bank.program",
    "jepsen.rigs.judge.shop",
    "jepsen.rigs.log.deliveries.program",
    "jepsen.rigs.log.events",
    "jepsen.rigs.log.program",
    "jepsen.rigs.log.users",
    "jepsen.rigs.releases.program",
    "jepsen.rigs.store.serving",
    "jepsen.rigs.store.store",
)
"""The programs that the rigs test, which are written as a user would write them."""


def _within(module: str, *packages: str) -> bool:
    return any(module == package or module.startswith(f"{package}.") for package in packages)


def complaint(found: Import) -> str | None:
    """Why this import is not allowed; None when it is."""
    if found.inside:
        return _complaint_inside(found)
    library = found.imported.split(".")[0]
    part = next((each for each in PURE if _within(found.importer, each)), None)
    if part and library not in PURE[part]:
        return f"{part} is pure and may not use {found.imported}"
    if library in ONLY_IN and not _within(found.importer, ONLY_IN[library]):
        return f"{library} belongs to {ONLY_IN[library]}"
    return None


def _kind(module: str) -> str:
    """The kind of resource that a module belongs to; empty if it belongs to none."""
    top, name = [*module.split("."), ""][:2]
    return name if top == "resources" and name not in ("", "common") and (ROOT / top / name).is_dir() else ""


def _complaint_inside(found: Import) -> str | None:
    if found.importer in APPLICATIONS:
        is_allowed = found.imported == "fencepost" or _within(found.imported, *APPLICATIONS)
        return None if is_allowed else "a rig's application uses only public names"
    if not _within(found.imported, *FOLDERS):
        return "imports inside the package are relative, and never go through the public modules"
    if _within(found.importer, "resources") and _kind(found.imported) not in ("", _kind(found.importer)):
        return f"only the registry may load the kind {_kind(found.imported)}"
    for (importer, package), allowed in ONLY_THESE.items():
        if _within(found.importer, importer) and _within(found.imported, package):
            return None if _within(found.imported, *allowed) else f"{importer} may import only {allowed} of {package}"
    return None
