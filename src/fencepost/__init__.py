"""fencepost: a Raft log that carries a replicated outbox, fenced at the resource.

The names in ``_names.py`` are the public ones; everything else may change. They are loaded when first used, so
that ``import fencepost`` costs nothing and brings in nothing.
"""

from __future__ import annotations

import builtins
import os.path
from importlib import import_module
from importlib.util import find_spec, module_from_spec
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

# One stat. Without it the first import from a link that git could not make ends in "No module
# named 'fencepost.raft'", which says nothing about the cause.
if os.path.isfile(os.path.join(os.path.dirname(__file__), "raft")):
    raise ImportError(
        "this checkout has no symbolic links (src/fencepost/raft is a text file): "
        "run `git config core.symlinks true` and `git checkout -- src`, or clone it again with links enabled"
    )

__version__ = "0.5.0"

if TYPE_CHECKING:
    from ._names import *  # noqa: F403 - that file is the list


def _find_homes() -> dict[str, str]:
    """The module of each public name, found by running ``_names.py`` with an import function that only takes notes."""
    homes: dict[str, str] = {}

    def note(module: str, scope: Any = None, _: Any = None, names: Any = (), level: int = 0) -> object:
        if not level:  # An import hook, such as pytest's, may add imports of its own to the file.
            return builtins.__import__(module, scope, None, names)
        homes.update(dict.fromkeys(names, f".{module}"))
        return SimpleNamespace(**dict.fromkeys(names))

    spec: Any = find_spec("._names", __name__)
    listing = module_from_spec(spec)
    vars(listing)["__builtins__"] = {**vars(builtins), "__import__": note}
    spec.loader.exec_module(listing)
    return homes


_HOMES = _find_homes()
if not TYPE_CHECKING:  # A type checker understands only a literal list.
    __all__ = sorted([*_HOMES, "__version__"])


def __getattr__(name: str) -> Any:
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = globals()[name] = getattr(import_module(_HOMES[name], __name__), name)
    return value


def __dir__() -> list[str]:
    return sorted([*_HOMES, "__version__"])
