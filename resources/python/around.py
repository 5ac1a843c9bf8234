"""What surrounds each call of a user's function: its trace, the user's hooks, and renewing Django's connections."""

from __future__ import annotations

import inspect
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from typing import Any

from ...base.tracing import continuing

AroundHook = Callable[[Any], AbstractContextManager[Any] | Iterator[Any]]
"""``around(context)`` returns a context manager, or is a generator that yields once. It runs on the thread of the
handler, query or claim hook that it surrounds."""

_SUPPRESSED = "an around hook suppressed an exception, so the outcome is unknown"
_this_thread = threading.local()


def call_within(hooks: Sequence[AroundHook], function: Callable[..., Any], context: Any, *arguments: Any) -> Any:
    """Call a synchronous function on the current thread, inside the hooks."""
    _renew_django_connections()
    try:
        with ExitStack() as stack:
            _enter(stack, hooks, context)
            return function(context, *arguments)
        raise RuntimeError(_SUPPRESSED)
    finally:
        _renew_django_connections()


async def await_within(hooks: Sequence[AroundHook], context: Any, work: Awaitable[Any]) -> Any:
    """Await ``work`` inside the hooks, and return its result."""
    try:
        with ExitStack() as stack:
            _enter(stack, hooks, context)
            whole = awaited(work)
            return await (_with_django_thread(whole) if _uses_django() else whole)
        raise RuntimeError(_SUPPRESSED)
    finally:
        if inspect.iscoroutine(work):
            work.close()  # If a hook raised, the coroutine was never started.


async def awaited(work: Awaitable[Any]) -> Any:
    """Await ``work``, and any coroutine that it returns. After a forgotten ``await``, that is the effect itself."""
    result = await work
    return await awaited(result) if inspect.iscoroutine(result) else result


def _enter(stack: ExitStack, hooks: Sequence[AroundHook], context: Any) -> None:
    if metadata := getattr(context, "metadata", None):  # A claim hook's context has no metadata.
        stack.enter_context(continuing(metadata))
    for hook in hooks:
        made: Any = hook(context)
        stack.enter_context(_entered(made) if inspect.isgenerator(made) else made)


@contextmanager
def _entered(generator: Iterator[Any]) -> Iterator[Any]:
    yield from generator


def _uses_django() -> bool:
    return "django.db" in sys.modules and sys.modules["django.conf"].settings.configured


class _KeptConnections(set[Any]):
    """A thread's Django connections, closed when it ends. Django would leave that to a later garbage collection."""

    def __del__(self) -> None:
        for connection in self:
            with suppress(Exception):  # In a forked child, Django refuses to close those of the parent's threads.
                connection.close()


def _renew_django_connections() -> None:
    """Close this thread's broken or expired connections, as Django does before and after each request."""
    if _uses_django():
        # Ignore a failure to close a connection, because it must not change the attempt's outcome.
        with suppress(Exception):
            db = sys.modules["django.db"]
            db.close_old_connections()
            vars(_this_thread).setdefault("kept", _KeptConnections()).update(db.connections.all(initialized_only=True))


async def _with_django_thread(work: Awaitable[Any]) -> Any:
    """Await ``work`` with its own thread for Django's ORM, as Django does for an ASGI request.

    That thread's database connections are closed afterwards.
    """
    from asgiref.sync import SyncToAsync, ThreadSensitiveContext, sync_to_async
    from django.db import connections

    scope: Any = ThreadSensitiveContext()
    await scope.__aenter__()
    abandoned = False
    try:
        return await work
    except GeneratorExit:
        abandoned = True  # The task is being garbage-collected, and can await nothing more.
        raise
    finally:
        if not abandoned:
            try:
                # The thread is started on demand, so a call that has not used the ORM has none.
                if SyncToAsync.thread_sensitive_context.get() in SyncToAsync.context_to_thread_executor:
                    with suppress(Exception):  # Cancellation is not suppressed.
                        await sync_to_async(connections.close_all)()
            finally:
                await scope.__aexit__(None, None, None)
