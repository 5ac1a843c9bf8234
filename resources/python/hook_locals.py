"""Shows an async handler behind a plain decorator what its hooks have put into a ``threading.local``.

The hooks and the decorator run on a thread, because they may block, and the handler runs on the event loop. Entering
the hooks a second time on the loop would repeat what they do, and would deadlock one that holds a lock. So the values
are lent to the loop's thread instead.

Python cannot list a thread's locals, and most of them, such as a library's connections, must stay on their thread
anyway. Only those that the hooks' code refers to are lent.
"""

import inspect
import sqlite3
import sys
import threading
from collections.abc import Awaitable, Generator, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from types import FunctionType, MethodType, ModuleType, coroutine
from typing import Any

from .generators import closure_of

OBJECTS_MAX = 2000
"""The search for a hook's thread-local objects ends after this many objects. It begins with the nearest ones."""

_IMPLIED = ("__init__", "__call__", "__enter__")
"""The methods that code calls without naming them."""
_ABSENT = object()

_Names = tuple[str, ...]
Values = list[tuple[threading.local, dict[str, Any]]]


def locals_of(hooks: Sequence[object]) -> list[threading.local]:
    """The thread-local objects that the hooks name, or the functions that they call. It runs none of their code."""
    found: dict[int, threading.local] = {}
    for hook in hooks:
        reached: dict[tuple[int, _Names], object] = {}
        pending: list[tuple[Any, _Names]] = [(hook, ())]
        for value, names in pending:
            if value is None or (id(value), names) in reached or len(reached) >= OBJECTS_MAX:
                continue
            reached[id(value), names] = value
            if issubclass(type(value), threading.local):  # isinstance would make a lazy proxy load its object.
                found[id(value)] = value
            else:
                pending += _referred_to(value, names)
    return list(found.values())


def _referred_to(value: Any, names: _Names) -> list[tuple[Any, _Names]]:
    """The objects one step from ``value``. ``names`` are the globals and attributes in the code that has reached it."""
    if type(value) is FunctionType:
        names = value.__code__.co_names
        named = [value.__globals__.get(name, sys.modules.get(name)) for name in names]
        return [(each, names) for each in (*closure_of(value), *(value.__defaults__ or ()), *named)]
    if type(value) is MethodType:
        return [(value.__func__, ()), (value.__self__, _names_in(value.__func__))]
    if type(value) is partial:
        return [(value.func, ()), *((each, _names_in(value.func)) for each in (*value.args, *value.keywords.values()))]
    members = [inspect.getattr_static(value, name, None) for name in (*names, *_IMPLIED)]
    return [(each if type(value) is ModuleType else _bound(each, value), names) for each in members]


def _names_in(function: Any) -> _Names:
    return function.__code__.co_names if type(function) is FunctionType else ()


def _bound(member: Any, owner: object) -> Any:
    function = member.__func__ if type(member) in (classmethod, staticmethod) else member
    return MethodType(function, owner) if type(function) is FunctionType else member


def values_here(found: Sequence[threading.local]) -> Values:
    """What the current thread has in these objects.

    An object that holds a SQLite connection is left out. No other thread may use the connection, and the handler
    will open its own.
    """
    values = [(each, dict(vars(each))) for each in found if hasattr(each, "__dict__")]
    return [(each, held) for each, held in values if held and not any(map(_is_bound_to_thread, held.values()))]


def _is_bound_to_thread(value: object) -> bool:
    return issubclass(type(value), sqlite3.Connection)


async def seeing(values: Values, work: Awaitable[Any]) -> Any:
    """Await ``work``, which sees the values whenever it runs. The loop's other tasks never see them."""
    return await (_stepped(values, work.__await__()) if values else work)


@coroutine
def _stepped(values: Values, steps: Generator[Any, Any, Any]) -> Generator[Any, Any, Any]:
    resume = partial(steps.send, None)
    while True:
        try:
            with _lent(values):
                waits_for = resume()
        except StopIteration as stop:
            return stop.value
        try:
            resume = partial(steps.send, (yield waits_for))
        except BaseException as error:  # A cancellation is passed on to the work.
            resume = partial(steps.throw, error)


@contextmanager
def _lent(values: Values) -> Iterator[None]:
    _exchange(values)
    try:
        yield
    finally:
        _exchange(values)


def _exchange(values: Values) -> None:
    """Swap the values with those of the current thread. So the work keeps its own changes for its next step."""
    for local, held in values:
        current = vars(local)
        for name, value in held.items():
            held[name] = current.pop(name, _ABSENT)
            if value is not _ABSENT:
                current[name] = value
