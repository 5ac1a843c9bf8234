"""Lets other threads read a machine on disk, until its own thread needs the machine alone."""

import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

from ....base.errors import SnapshotFailed
from ....base.logs import get_logger
from ....storage.shortage import patiently
from ...applying.applier import own_bytes

_LOG = get_logger("fencepost.embedding")


class SharedUse:
    """A lock for many readers or one writer. New readers wait for a writer that is waiting."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._readers = 0
        self._is_wanted = False

    @contextmanager
    def shared(self) -> Iterator[None]:
        with self._changed:
            while self._is_wanted:
                self._changed.wait()
            self._readers += 1
        try:
            yield
        finally:
            with self._changed:
                self._readers -= 1
                self._changed.notify_all()

    @contextmanager
    def excluded(self, wait_s: float | None = None) -> Iterator[None]:
        with self._changed:
            self._is_wanted = True
            try:
                if not self._changed.wait_for(lambda: not self._readers, wait_s):
                    raise TimeoutError(f"a query has not ended within {wait_s:g} s")
                yield
            finally:
                self._is_wanted = False
                self._changed.notify_all()


class StateCopy(Iterator[bytes]):
    """An open snapshot of the application's state. Opening and reading it raise :class:`SnapshotFailed`."""

    def __init__(
        self,
        snapshot: Callable[[], AbstractContextManager[Iterable[bytes]]],
        failed: Callable[[Exception], SnapshotFailed],
    ) -> None:
        self._failed = failed
        self._reading = threading.Lock()
        self._ending: SnapshotFailed | None = None
        try:
            with ExitStack() as stack:
                self._chunks: Iterator[bytes] | None = iter(patiently(lambda: stack.enter_context(snapshot())))
                self._open = stack.pop_all()
        except Exception as error:
            raise failed(error) from error

    @property
    def is_open(self) -> bool:
        return self._chunks is not None

    def __next__(self) -> bytes:
        with self._reading:
            if self._chunks is None:
                replaced = "the state was replaced or closed while it was copied"
                raise self._ending or SnapshotFailed(replaced, next_step="retry")
            try:
                return own_bytes(next(self._chunks))
            except StopIteration:
                raise
            except Exception as error:
                raise self._failed(error) from error

    def close(self, reason: SnapshotFailed | None = None) -> None:
        """Close the snapshot, so that any further read raises ``reason``."""
        with self._reading:
            self._chunks, self._ending = None, self._ending or reason
            try:
                self._open.close()
            except Exception:
                _LOG.exception("snapshot_not_closed")
