"""Derives a state machine's codecs from the annotations of its ``apply``."""

import inspect
from functools import partial
from typing import Any, TypeVar, get_type_hints

from ..api.proposals.codec import Codec, MsgpackCodec
from ..base.errors import ConfigurationError
from ..base.signatures import signature_of
from .protocols import takes_context


def codecs_of(
    machine: Any, commands: Codec[Any] | None = None, results: Codec[Any] | None = None
) -> tuple[Codec[Any], Codec[Any]]:
    """The given codecs, or else msgpack codecs for the types of ``machine.apply``; ``Any`` if not annotated.

    Raises :class:`ConfigurationError` if the annotations cannot be resolved, rather than decode commands as dicts.
    """
    if commands and results:
        return commands, results
    # A machine that only passes commands on to an application's function takes that function's annotations.
    given = getattr(machine, "_annotated_apply", None)
    apply = given or type(machine).apply
    try:
        hints = get_type_hints(_function_of(given) if given else apply)
    except Exception as error:
        raise ConfigurationError(
            f"the annotations of {type(machine).__qualname__}.apply cannot be read: {error}",
            next_step="define the types at module level, or pass commands= and results=",
        ) from error
    parameters = list(signature_of(apply).parameters)
    place = 3
    if takes_context(machine):  # A static or class method shows no ``self``.
        place = 1 if isinstance(inspect.getattr_static(machine, "apply", None), staticmethod | classmethod) else 2
    command = hints.get(parameters[place], Any) if len(parameters) > place else Any
    return commands or MsgpackCodec(_concrete(command)), results or MsgpackCodec(_concrete(hints.get("return", Any)))


def _function_of(given: Any) -> Any:
    """The function that has the annotations of a partial or of a callable object."""
    if isinstance(given, partial):
        return _function_of(given.func)
    return given if inspect.isroutine(given) or hasattr(given, "__wrapped__") else type(given).__call__


def _concrete(hint: Any) -> Any:
    return Any if isinstance(hint, TypeVar) else hint
