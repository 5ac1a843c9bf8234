"""Runs other nodes while one node is frozen, then resumes the frozen node."""

import threading
from collections.abc import Callable
from dataclasses import dataclass

from .node import PendingCall, Reply, Status

Script = Callable[[], list[Reply]]


@dataclass
class FrozenCall:
    """A node that is frozen in the middle of ``call``. With ``if_needed``, the node is resumed only if it blocks other
    nodes.
    """

    resume: Callable[[], object]
    call: PendingCall
    patience_s: float
    bound_s: float
    if_needed: bool = False

    def while_frozen(self, script: Script) -> tuple[list[Reply], Reply]:
        """Run the other nodes' calls (``script``) while this node is frozen. Returns their outcomes and the frozen
        call's outcome.

        The frozen node resumes after at most ``patience_s``. If the script failed, it is then run once more.
        """
        running = Background(script)
        replies = running.wait(self.patience_s)
        if self.if_needed and replies is not None and _all_done(replies):
            return replies, Reply(Status.ENDED)
        self.resume()
        late = self.call.wait(self.bound_s)
        replies = running.wait(self.bound_s * 3)
        if replies is None:
            return [Reply(Status.SILENT, why="it never finished")], late
        return (replies if _all_done(replies) else script()), late


def _all_done(replies: list[Reply]) -> bool:
    return all(each.status is Status.DONE for each in replies)


class Background[T]:
    """Runs a function on a daemon thread."""

    def __init__(self, work: Callable[[], T]) -> None:
        self._work = work
        self._found: T | None = None
        self._error: BaseException | None = None
        self._thread = threading.Thread(target=self._run, name="contract-aside", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        try:
            self._found = self._work()
        except BaseException as error:
            self._error = error

    def wait(self, bound_s: float) -> T | None:
        """Return the result, or None on timeout. Re-raises the function's exception."""
        self._thread.join(bound_s)
        if self._error is not None:
            raise self._error
        return self._found
