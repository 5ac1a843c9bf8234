"""Finds kinds of resource: the folders beside this file, then other packages. A kind is imported on first use."""

import inspect
import pkgutil
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import Field, is_dataclass
from functools import cache
from importlib import import_module, metadata
from pathlib import Path

from ..base.errors import ConfigurationError
from ..base.settings import did_you_mean
from .common.registration import ResourceSettings

ENTRY_POINT = "fencepost.resources"


@cache
def built_in_kinds() -> tuple[str, ...]:
    folders = pkgutil.iter_modules([str(Path(__file__).parent)])
    return tuple(each.name for each in folders if each.ispkg and each.name != "common")


def find_kind(kind: object) -> type[ResourceSettings]:
    """The settings class of the kind named ``kind``. A plugin cannot replace a built-in kind. Raises ValueError."""
    if kind in built_in_kinds():
        return _verified(import_module(f".{kind}.settings", __package__).Settings, kind)
    plugins = metadata.entry_points(group=ENTRY_POINT)
    matches = {each.value: each for each in plugins if each.name == kind}
    if not matches:
        known = sorted({*built_in_kinds(), *plugins.names})
        if kind is None:
            raise ValueError(f"missing: one of {', '.join(known)}")
        hint = did_you_mean(str(kind), known) or f"; the installed kinds are {', '.join(known)}"
        raise ValueError(f"unknown kind {kind!r}{hint}")
    origin = " and ".join(f"{value} (package {each.dist and each.dist.name})" for value, each in matches.items())
    if len(matches) > 1:
        raise ValueError(f"kind {kind!r} is registered by {origin}; keep only one installed")
    try:
        return _verified(matches.popitem()[1].load(), kind)
    except Exception as error:
        raise ValueError(f"cannot load kind {kind!r} from {origin}: {type(error).__name__}: {error}") from error


def _verified(found: object, kind: object) -> type[ResourceSettings]:
    if not isinstance(found, type) or not issubclass(found, ResourceSettings):
        raise TypeError("it must be a subclass of fencepost.plugin.ResourceSettings")
    if inspect.isabstract(found):
        raise TypeError(f"it must define {' and '.join(sorted(found.__abstractmethods__))}")
    if getattr(found, "kind", None) != kind:
        raise TypeError(f"it must set kind = {kind!r}")
    if not is_dataclass(getattr(found, "effect_type", None)):
        raise TypeError("its effect_type must be a dataclass")
    if any(isinstance(value, Field) for value in vars(found).values()):
        raise TypeError("it must be decorated with @dataclass(frozen=True, kw_only=True)")
    return found


@contextmanager
def calling(kind: str, name: str) -> Iterator[None]:
    """Wrap a call into a kind's settings class, so that an unexpected exception names the resource and the kind."""
    try:
        yield
    except ConfigurationError:
        raise
    except Exception as error:
        raise ConfigurationError(
            f"resource {name!r}: kind {kind!r} raised {type(error).__name__}: {error}",
            next_step="check the resource's settings, or report this to the author of the kind",
        ) from error
