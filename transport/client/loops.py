"""One engine for each event loop and process that uses a client: sockets and futures cannot be shared."""

from __future__ import annotations

import asyncio
import os
import weakref
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress

from .engine import Engine
from .requests import closed_error


class Engines:
    """A client's engines, one for each event loop.

    Only a loop's own thread adds that loop's engine. So no lock is needed, which a fork could leave locked.
    """

    def __init__(self, make: Callable[[], Engine]) -> None:
        self._make = make
        self._closed = False
        # The key includes the process id, because some servers fork from C code and skip Python's fork hooks.
        self._engines: dict[tuple[int, asyncio.AbstractEventLoop], tuple[Engine, AsyncGenerator[None, None]]] = {}
        self.latest = make()
        """The newest engine, whose endpoints the next engine copies. The first engine is only a template."""
        _ALL.add(self)

    def current(self) -> Engine:
        """The engine of the running loop. Raises :class:`TransportError` after :meth:`close`."""
        if self._closed:
            raise closed_error()
        key = (os.getpid(), asyncio.get_running_loop())
        entry = self._engines.get(key)
        if entry is not None:
            return entry[0]
        for pid, loop in self._engines.copy():
            if loop.is_closed():
                self._engines.pop((pid, loop), None)
        engine = self._make()
        engine.learn_from(self.latest)
        self.latest = engine
        self._engines[key] = (engine, _close_with_loop(engine))
        return engine

    async def close(self) -> None:
        """Close every engine of this process. Waits only for the engine of the running event loop."""
        if self._closed:
            return
        self._closed = True
        for (pid, loop), (engine, guard) in self._engines.copy().items():
            if pid != os.getpid():
                continue
            if loop is asyncio.get_running_loop():
                await guard.aclose()
            else:
                with suppress(RuntimeError):  # That engine's event loop is already closed.
                    loop.call_soon_threadsafe(engine.abort)

    def after_fork(self) -> None:
        inherited, self._engines = self._engines, {}
        _INHERITED.append(inherited)
        for engine, _ in inherited.values():
            engine.disown()


def _close_with_loop(engine: Engine) -> AsyncGenerator[None, None]:
    """Close ``engine`` when its event loop shuts down.

    asyncio has no shutdown hook, but ``asyncio.run`` closes suspended async generators before it closes the loop.
    """

    async def hold() -> AsyncGenerator[None, None]:
        try:
            yield
        finally:
            await engine.close()

    guard = hold()
    with suppress(StopIteration):  # This is raised when the generator reaches its yield.
        guard.asend(None).send(None)
    return guard


def _after_fork() -> None:
    for engines in _ALL:
        engines.after_fork()


_ALL: weakref.WeakSet[Engines] = weakref.WeakSet()
_INHERITED: list[object] = []
"""Objects inherited from the parent process in a fork, kept here so that they are never freed.

Freeing the parent's event loop would unregister its sockets from the poller that both processes share.
"""
os.register_at_fork(after_in_child=_after_fork)
