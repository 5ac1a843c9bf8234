"""Compare-and-set on one document, for stores without transactions.

A conflict does not prove that the leader is stale, so the document is read again. It may then show a higher token (this
leader is deposed), this same batch (an earlier write succeeded), or some other change (try again).
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import NamedTuple, Protocol

from ....base.backoff import backoff
from ....base.errors import Outcome, ResourceUnavailable

TRIES_MAX = 10


class Versioned(NamedTuple):
    data: bytes | None
    """None if the document does not exist."""
    version: str
    """Empty if the document does not exist."""


class Conflict(Exception):
    """The version did not match. Nothing was written."""


class AnswerLost(Exception):
    """The write was sent and may have been applied."""


class Document(Protocol):
    """One versioned document in a store.

    If the store fails, the methods raise :class:`ResourceUnavailable` or :class:`ConfigurationError`.
    """

    async def read(self) -> Versioned: ...

    async def replace(self, data: bytes, before: str) -> str:
        """Replace version ``before``, or create the document if that is empty, and return the new version. Raises
        :class:`Conflict` or :class:`AnswerLost`."""


class CompareAndSet:
    """Changes a document, and retries on conflicts. ``pause(n)`` waits after try n, to let another writer finish."""

    def __init__(self, document: Document, pause: Callable[[int], Awaitable[None]] | None = None) -> None:
        self._document = document
        self._pause = pause or _pause
        self._last: Versioned | None = None

    async def change[T](self, decide: Callable[[bytes | None], tuple[bytes | None, T]], what: str) -> T:
        """Replace the document with what ``decide`` makes of it, and return the result of ``decide``.

        ``decide`` takes the current document and returns the new one (None to write nothing) and a result. It may be
        called repeatedly, so it must have no side effects. It must never produce the same document twice, because a
        write whose answer was lost is recognised by its content.

        Raises what ``decide`` raises for the current document, or :class:`ResourceUnavailable`.
        """
        # Start from the cached copy of the document, which may be stale. A successful conditional write proves that the
        # copy was current. In every other case the document is read again.
        found, fresh = self._last, False
        self._last = None
        lost = ""
        for number in range(1, TRIES_MAX + 1):
            if found is None:
                found, fresh = await _after(lost, self._document.read()), True
            try:
                data, answer = decide(found.data)
            except Exception:
                if fresh:
                    raise
                found = None
                continue
            if data is None and not fresh:
                found = None
                continue
            if data is None:
                self._last = found
                return answer
            try:
                version = await _after(lost, self._document.replace(data, found.version))
            except Conflict:
                found = None
            except AnswerLost as error:
                lost = str(error) or type(error).__name__
                found, fresh = await _after(lost, self._document.read()), True
                if found.data == data:
                    self._last = found
                    return answer
            else:
                self._last = Versioned(data, version)
                return answer
            await self._pause(number)
        raise ResourceUnavailable(
            f"{what}: was changed by another writer {TRIES_MAX} times in a row{lost and f', and {lost}'}",
            next_step="find the other writer",
            outcome=Outcome.UNKNOWN if lost else Outcome.RETRY,
        )


async def _after[T](lost: str, request: Awaitable[T]) -> T:
    """Await ``request``. If the answer to an earlier write was ``lost``, report a failure as an unknown outcome."""
    try:
        return await request
    except ResourceUnavailable as error:
        if lost:
            raise ResourceUnavailable(error.message, next_step=error.next_step, outcome=Outcome.UNKNOWN) from error
        raise


async def _pause(number: int) -> None:
    """Sleep before the next try. The delay grows exponentially with ``number``, up to a limit."""
    await asyncio.sleep(backoff(0.01, 0.5, number))
