"""Calls the function that makes a test's state machines."""

from collections.abc import Callable
from pathlib import Path

from ...base.signatures import signature_of

type Factory[M] = Callable[[], M] | Callable[[Path], M]


def make_machine[M](factory: Callable[..., M], path: Path) -> M:
    """Call ``factory``, with ``path`` if it has a required parameter."""
    if not needs_argument(factory):
        return factory()
    path.parent.mkdir(parents=True, exist_ok=True)
    return factory(path)


def needs_argument(factory: Callable[..., object]) -> bool:
    try:  # A decorator may supply the parameters of the function that it wraps.
        signature_of(factory, follow_wrapped=False).bind()
    except TypeError:
        return True
    except ValueError:  # A compiled function may have no signature.
        pass
    return False
