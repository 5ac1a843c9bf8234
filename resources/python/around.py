"""What surrounds each call of a user's function: its trace, the user's hooks, and renewing Django's connections."""

import inspect
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from typing import Any

lazy from asgiref.sync import SyncToAsync, ThreadSensitiveContext, sync_to_async
lazy from django.db import connections

from ...base.forks import PerProcess
from ...base.tracing import continuing

AroundHook = Callable[[Any], AbstractContextManager[Any] | Iterator[Any]]
"""``around(context)`` returns a context manager, or is a generator that yields once. It runs on the thread of the
handler, query or claim hook that it surrounds."""

Work = Callable[[], Awaitable[Any]]

_SUPPRESSED = "an around hook suppressed an exception, so the outcome is unknown"
_THIS_THREAD = PerProcess(lambda: threading.local())
"""It is made on first use, because gevent may replace the class after this module is imported."""


def within(hooks: Sequence[AroundHook], context: Any, work: Work, *, on_thread: bool) -> Awaitable[Any]:
    """Await ``work()`` inside the hooks, and return its result. With ``on_thread``, nothing suspends."""
    if hooks or getattr(context, "metadata", None) or _uses_django():
        return _surrounded(hooks, context, work, on_thread)
    return work()


async def _surrounded(hooks: Sequence[AroundHook], context: Any, work: Work, on_thread: bool) -> Any:
    with ExitStack() as stack:
        if on_thread and _uses_django():
            _renew_django_connections()
            stack.callback(_renew_django_connections)
        _enter(stack, hooks, context)
        return await (work() if on_thread else with_django_thread(work()))
    raise RuntimeError(_SUPPRESSED)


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
    with suppress(Exception):  # A failure to close a connection must not change the attempt's outcome.
        db = sys.modules["django.db"]
        db.close_old_connections()
        kept = vars(_THIS_THREAD.get()).setdefault("kept", _KeptConnections())
        kept.update(db.connections.all(initialized_only=True))


async def with_django_thread(work: Awaitable[Any]) -> Any:
    """Await ``work`` with its own thread for Django's ORM, as Django does for an ASGI request.

    That thread's database connections are closed afterwards.
    """
    if not _uses_django():
        return await work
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
                if _has_django_thread():
                    with suppress(Exception):  # Cancellation is not suppressed.
                        await sync_to_async(connections.close_all)()
            finally:
                await scope.__aexit__(None, None, None)


def _has_django_thread() -> bool:
    """The thread is started on demand, so a call that has not used the ORM has none. In doubt, it has one."""
    try:
        return SyncToAsync.thread_sensitive_context.get() in SyncToAsync.context_to_thread_executor
    except AttributeError, LookupError, TypeError:  # asgiref does not document these names.
        return True
