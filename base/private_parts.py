"""Stops a program at its start if a library has lost a private part that we need (docs/decisions/private-parts.md)."""

import inspect
import sys
from importlib import import_module
from operator import attrgetter
from types import FunctionType, ModuleType
lazy from importlib import metadata

from .errors import ConfigurationError


def require_parts(module: str, *parts: str, otherwise: str) -> None:
    """Raise :class:`ConfigurationError` if the module lacks a part. A library that is not imported is not checked.

    A part is ``Class.method``, or a plain name that the module defines or that its functions use. ``otherwise`` says
    what would happen without the parts.
    """
    library = module.partition(".")[0]
    if not hasattr(sys.modules.get(library), "__path__"):
        return
    try:
        found = import_module(module)
        missing = [f"{part} in {module}" for part in parts if not _has(found, part)]
    except ImportError:
        missing = [f"the module {module}"]
    if missing:
        raise ConfigurationError(
            f"{library} {_version_of(library)} lacks {missing[0]}, so {otherwise}",
            next_step=f"install the version of {library} that you had before, or upgrade fencepost",
        )


def _has(module: ModuleType, part: str) -> bool:
    try:
        attrgetter(part)(module)
    except AttributeError:
        return "." not in part and _is_used_in(module, part)
    return True


def _is_used_in(module: ModuleType, name: str) -> bool:
    """Local variables and the attributes of instances are visible only in the code that uses them."""
    for value in list(vars(module).values()):
        for member in list(vars(value).values()) if isinstance(value, type) else [value]:
            if inspect.isroutine(member) and getattr(member, "__module__", "") == module.__name__:
                function = inspect.unwrap(member)
                if type(function) is not FunctionType:  # A compiled function shows no names, so it may use this one.
                    return True
                if name in (*(code := function.__code__).co_names, *code.co_varnames, *code.co_cellvars):
                    return True
    return False


def _version_of(library: str) -> str:
    try:
        return metadata.version(library)
    except metadata.PackageNotFoundError:
        return "of an unknown version"
