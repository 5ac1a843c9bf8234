"""Reads an effect's types from its function."""

import inspect
from annotationlib import Format, get_annotations
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Any, get_type_hints

from ..base.errors import ConfigurationError
from ..base.signatures import signature_of


def payload_type_of(function: Callable[..., Any], effect: str, scope: Mapping[str, Any]) -> Any:
    """The annotation of the function's second parameter, or ``Any``."""
    parameters = list(signature_of(function).parameters.values())
    if len(parameters) < 2 or parameters[1].kind > inspect.Parameter.POSITIONAL_OR_KEYWORD:
        raise ConfigurationError(
            f"effect {effect!r}: {function!r} has no second parameter to take the payload's type from",
            next_step="write it as handler(context, payload), give its decorators functools.wraps, or pass payload=",
        )
    return _resolved(function, "payload", parameters[1].annotation, effect, scope)


def result_type_of(function: Callable[..., Any], effect: str, scope: Mapping[str, Any]) -> Any:
    """The return annotation of ``function``, or ``Any``."""
    annotation = get_annotations(function, format=Format.FORWARDREF).get("return", Any)
    return _resolved(function, "return", annotation, effect, scope)


def _resolved(function: Callable[..., Any], what: str, annotation: Any, effect: str, scope: Mapping[str, Any]) -> Any:
    """Evaluate one annotation, since the others may name types that are imported only for a type checker.

    ``scope`` has the local names of the code that defines the effect, such as classes inside a function.
    """
    alone = SimpleNamespace(__annotations__={what: Any if annotation is inspect.Parameter.empty else annotation})
    original = inspect.unwrap(getattr(function, "func", function))
    module = getattr(original, "__globals__", None) or getattr(inspect.getmodule(original), "__dict__", {})
    names = {**module, **scope} if "<locals>" in getattr(original, "__qualname__", "") else {**scope, **module}
    try:
        return get_type_hints(alone, names, {}, include_extras=what == "payload")[what]
    except Exception as error:
        raise ConfigurationError(
            f"effect {effect!r}: the {what} annotation of {function!r} cannot be read: {error}",
            next_step="define or import the type above the function, and not only for a type checker",
        ) from error
