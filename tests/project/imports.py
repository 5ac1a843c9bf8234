"""The rules for which modules may import which, checked on the source, including lazy and type-only imports."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from .tree import ROOT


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


# The allowed imports between the package's components. A module may always import from its own component.
COMPONENTS = (
    *("raft.core", "outbox.state", "raft.node", "outbox.dispatch", "raft.ports", "base.measures"),
    *("base.values", "base.fsync", "base.logs", "outbox.handlers", "leases.state", "base.principal", "api"),
    *("base.backoff", "base.forks", "base.loop_thread"),
    *("base.times", "base.metadata", "base.tracing", "base.settings"),
    *("storage", "transport", "resources", "runtime", "cli", "jepsen"),
)
MAY_IMPORT: dict[str, frozenset[str]] = {
    "raft.core": frozenset(),
    "raft.ports": frozenset({"raft.core"}),
    "base.times": frozenset({"raft.core"}),
    "base.metadata": frozenset({"raft.core"}),
    "base.tracing": frozenset(),
    "base.settings": frozenset({"raft.core"}),
    "outbox.handlers": frozenset({"raft.core"}),
    "base.principal": frozenset({"raft.core"}),
    "base.measures": frozenset(),
    "base.values": frozenset(),
    "base.backoff": frozenset(),
    "base.fsync": frozenset(),
    "base.forks": frozenset(),
    "base.loop_thread": frozenset(),
    "base.logs": frozenset(),
    "outbox.state": frozenset({"raft.core"}),
    "leases.state": frozenset({"raft.core"}),
    "api": frozenset({"leases.state", "outbox.state", "raft.core", "base.principal"}),
    "raft.node": frozenset(
        {"api", "leases.state", "outbox.state", "raft.core", "raft.ports", "base.measures", "base.principal"}
    ),
    "outbox.dispatch": frozenset(
        {"api", "outbox.state", "raft.core", "raft.ports", "base.measures", "outbox.handlers"}
    ),
    "storage": frozenset({"raft.core", "raft.ports", "base.measures"}),
    "transport": frozenset({"api", "leases.state", "raft.core", "raft.ports", "outbox.state", "base.principal"}),
    "resources": frozenset({"leases.state", "raft.core", "raft.ports", "outbox.handlers"}),
    "runtime": frozenset(COMPONENTS) - {"cli", "jepsen"},
    "jepsen": frozenset(COMPONENTS) - {"cli"},
    "cli": frozenset(COMPONENTS),
}
OUTBOX_MODULE_FOR_TRANSPORT = "outbox.state.codec"

# The allowed third-party and standard modules. A component that has no list of its own may import any module,
# except those that ONLY_IN reserves for other components.
ALWAYS = frozenset({"__future__"})
CORE_MAY_USE = frozenset({"dataclasses", "enum", "typing", "collections"})
OUTBOX_MAY_USE = CORE_MAY_USE | {
    *("google_crc32c", "hashlib", "json", "msgspec", "msgpack"),
    *("bisect", "functools", "heapq", "itertools", "math", "operator", "struct"),
}
ONLY_IN: dict[str, str] = {"click": "cli", "rich": "cli", "uvloop": "cli", "prometheus_client": "runtime"}


def component_of(module: str) -> str | None:
    """The component that a dotted module belongs to. None for the public top-level modules and `raft/__init__`."""
    return next(
        (component for component in COMPONENTS if module == component or module.startswith(f"{component}.")), None
    )


def complaint(found: Import) -> str | None:
    """Why this import is not allowed; None when it is."""
    component = component_of(found.importer)
    if component is None:
        return None
    if found.inside:
        return _complaint_inside(found, component)
    library = found.imported.split(".")[0]
    if library in ALWAYS:
        return None
    if component == "raft.core" and library not in CORE_MAY_USE:
        return f"the core is pure and may use {', '.join(sorted(CORE_MAY_USE))}; not {found.imported}"
    if component == "outbox.state" and library not in OUTBOX_MAY_USE:
        return f"the outbox is pure and may not use {found.imported}"
    if component == "base.values" and library not in OUTBOX_MAY_USE | {"contextlib", "decimal", "re", "shlex"}:
        return f"the value model is pure and may not use {found.imported}"
    if library in ONLY_IN and ONLY_IN[library] != component:
        return f"{library} belongs to {ONLY_IN[library]}"
    return None


def _folder(module: str) -> str:
    """The folder of resources/ that a module is in; empty if it is in none."""
    name = [*module.split("."), ""][1]
    return name if (ROOT / "resources" / name).is_dir() else ""


def _complaint_inside(found: Import, component: str) -> str | None:
    if found.imported.split(".")[0] == "fencepost":
        return "imports inside the package are relative, and never go through the public modules"
    target = component_of(found.imported)
    if target is None:
        return f"{found.imported} is a public module or belongs to no component"
    if target == component == "resources":
        ours, theirs = (_folder(name) for name in (found.importer, found.imported))
        return None if theirs in (ours, "common", "") else f"only the registry may load the kind {theirs}"
    if target == component or (target in ("base.values", "base.metadata") and component != "raft.core"):
        return None
    if target in (
        "base.backoff",
        "base.forks",
        "base.loop_thread",
        "base.fsync",
        "base.logs",
        "base.settings",
        "base.times",
        "base.tracing",
    ) and component not in (
        "raft.core",
        "outbox.state",
        "base.values",
    ):
        return None
    if found.importer == "transport.client.backup" and found.imported.startswith("storage.backup."):
        return None
    if target not in MAY_IMPORT[component]:
        return f"{component} may not import {target}"
    if (
        component == "transport"
        and target == "outbox.state"
        and not found.imported.startswith(OUTBOX_MODULE_FOR_TRANSPORT)
    ):
        return f"from the outbox, transport may import only {OUTBOX_MODULE_FOR_TRANSPORT}"
    return None
