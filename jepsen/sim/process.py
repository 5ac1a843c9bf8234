"""An operating-system process. Signals affect all its threads; a long callback blocks only its own."""

from collections.abc import Callable

from ...testing.virtual.agenda import Agenda
from ...testing.virtual.clock import SimClock
from ...testing.virtual.loop import SimLoop


class Process:
    def __init__(self, agenda: Agenda, clock: SimClock) -> None:
        self.agenda = agenda
        self.clock = clock
        self.dead = False
        self.silent = False
        """Whether the process died with its machine, in which case its connections are not reset."""
        self.paused = False
        self._threads: list[SimLoop] = []
        self._at_death: list[Callable[[], None]] = []
        self.loop = self.thread()
        """The main thread."""

    def thread(self, *, unwinds: bool = False) -> SimLoop:
        """Start a thread. Set ``unwinds`` if its tasks await something while they clean up."""
        # SimLoop omits sockets, signals and subprocesses. For those, asyncio's abstract base class raises an error.
        thread = SimLoop(self.agenda, self.clock)  # type: ignore[abstract]
        thread.unwinds = unwinds
        self._threads.append(thread)
        return thread

    def at_death(self, callback: Callable[[], None]) -> None:
        """Register cleanup that the operating system would do, such as closing sockets."""
        self._at_death.append(callback)

    def pause(self) -> None:
        """SIGSTOP. Messages and expired timers queue up."""
        if not self.dead and not self.paused:
            self.paused = True
            for thread in self._threads:
                thread.set_stopped(True)

    def resume(self) -> None:
        """SIGCONT. Queued callbacks run in order."""
        if not self.dead and self.paused:
            self.paused = False
            for thread in self._threads:
                thread.set_stopped(False)

    def kill(self, *, silent: bool = False) -> None:
        """End the process, as SIGKILL or a normal exit does."""
        if self.dead:
            return
        self.dead = True
        self.silent = silent
        for thread in self._threads:
            thread.die()
        for callback in self._at_death:
            callback()
