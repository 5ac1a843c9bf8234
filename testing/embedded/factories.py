"""Calls the function that makes a test's state machines."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

M = TypeVar("M")

Factory = Callable[[], M] | Callable[[Path], M]


def make_machine(factory: Callable[..., M], path: Path) -> M:
    """Call ``factory``, with ``path`` if it has a required parameter."""
    if not needs_argument(factory):
        return factory()
    path.parent.mkdir(parents=True, exist_ok=True)
    return factory(path)


def needs_argument(factory: Callable[..., object]) -> bool:
    try:  # A decorator may supply the parameters of the function that it wraps.
        inspect.signature(factory, follow_wrapped=False).bind()
    except TypeError:
        return True
    except ValueError:  # A compiled function may have no signature.
        pass
    return False
