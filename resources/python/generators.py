"""Recognises a handler that is a generator. Its command would succeed although none of its code has run."""

import inspect
from collections.abc import Callable, Iterator
from contextlib import AsyncContextDecorator, ContextDecorator, suppress
from functools import partial
from types import FrameType, FunctionType, MethodType
from typing import Any

from ...base.errors import ConfigurationError


def check_callable(handler: Callable[..., Any]) -> None:
    """Raise :class:`ConfigurationError` for a generator function."""
    if _is_generator_function(handler):
        raise _is_a_generator(repr(handler))


def check_result(result: Any, handler: Callable[..., Any], context: Any) -> None:
    """Raise :class:`ConfigurationError` if the handler is a decorator that has only passed its generator on.

    A handler that returns any other generator, such as that of ``os.walk``, has run. A decorator that uses
    ``functools.wraps`` says what it decorates. One that does not is recognised by two signs together: it holds the
    generator's function, and has passed the call's context to it.
    """
    if isinstance(result, (ContextDecorator, AsyncContextDecorator)):
        result = getattr(result, "gen", None)
    if not (inspect.isgenerator(result) or inspect.isasyncgen(result)) or result.__name__ == "<genexpr>":
        return
    frame = result.gi_frame if inspect.isgenerator(result) else result.ag_frame
    is_declared = _is_generator_function(inspect.unwrap(handler, stop=_is_generator_function))
    if is_declared or (frame is not None and _was_called_by_decorator(frame, handler, context)):
        raise _is_a_generator(result.__qualname__)


def _was_called_by_decorator(frame: FrameType, handler: Callable[..., Any], context: Any) -> bool:
    arguments = [each for value in frame.f_locals.values() for each in (value if type(value) is tuple else (value,))]
    has_context = any(each is context for each in arguments)
    return has_context and any(each.__code__ is frame.f_code for each in _functions_within(handler))


def _functions_within(handler: Callable[..., Any]) -> Iterator[FunctionType]:
    """The functions that a decorator keeps in its closure or its attributes, and those that they keep in turn."""
    found: list[Any] = [handler]
    for each in found:
        held = [*getattr(each, "__dict__", {}).values()]
        if type(each) is FunctionType:
            yield each
            held += closure_of(each)
        elif type(each) is MethodType:
            held = [each.__func__]
        elif type(each) is partial:
            held = [each.func, *each.args]
        for inner in held:
            if callable(inner) and not issubclass(type(inner), type) and not any(inner is known for known in found):
                found.append(inner)


def closure_of(function: FunctionType) -> Iterator[Any]:
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # The variable has no value yet.
            yield cell.cell_contents


def _is_generator_function(function: Callable[..., Any]) -> bool:
    return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)


def _is_a_generator(name: str) -> ConfigurationError:
    return ConfigurationError(f"the handler {name} is a generator", next_step="use return instead of yield")
