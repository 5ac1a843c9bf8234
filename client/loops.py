"""One engine for each event loop and process that uses a client: sockets and futures cannot be shared."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import suppress

from ..base.forks import PerProcess
from .engine import Engine
from .requests import closed_error

_ByLoop = dict[asyncio.AbstractEventLoop, tuple[Engine, AsyncGenerator[None]]]


class Engines:
    """A client's engines, one for each event loop.

    Only a loop's own thread adds that loop's engine. So no lock is needed, which a fork could leave locked.
    """

    def __init__(self, make: Callable[[], Engine]) -> None:
        self._make = make
        self._closed = False
        self._engines: PerProcess[_ByLoop] = PerProcess(dict, _disown)
        self.latest = make()
        """The newest engine, whose endpoints the next engine copies. The first engine is only a template."""

    def current(self) -> Engine:
        """The engine of the running loop. Raises :class:`TransportError` after :meth:`close`."""
        if self._closed:
            raise closed_error()
        engines, running = self._engines.get(), asyncio.get_running_loop()
        entry = engines.get(running)
        if entry is not None:
            return entry[0]
        for loop in engines.copy():
            if loop.is_closed():
                engines.pop(loop, None)
        engine = self._make()
        engine.learn_from(self.latest)
        self.latest = engine
        engines[running] = (engine, _close_with_loop(engine))
        return engine

    async def close(self) -> None:
        """Close every engine of this process. Waits only for the engine of the running event loop."""
        if self._closed:
            return
        self._closed = True
        for loop, (engine, guard) in self._engines.get().copy().items():
            if loop is asyncio.get_running_loop():
                await guard.aclose()
            else:
                with suppress(RuntimeError):  # That engine's event loop is already closed.
                    loop.call_soon_threadsafe(engine.abort)


def _disown(engines: _ByLoop) -> None:
    for engine, _ in engines.values():
        engine.disown()


def _close_with_loop(engine: Engine) -> AsyncGenerator[None]:
    """Close ``engine`` when its event loop shuts down.

    asyncio has no shutdown hook, but ``asyncio.run`` closes suspended async generators before it closes the loop.
    """

    async def hold() -> AsyncGenerator[None]:
        try:
            yield
        finally:
            await engine.close()

    guard = hold()
    with suppress(StopIteration):  # This is raised when the generator reaches its yield.
        guard.asend(None).send(None)
    return guard
