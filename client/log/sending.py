"""Sends the requests of a log until they are answered. Every one of them is safe to repeat."""

import asyncio
import os
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from itertools import chain, count
from typing import Any

from ...api.method import Timed
from ...api.records import APPEND_BYTES_MAX, APPEND_RECORDS_MAX, Append, Appended, AppendRecords, AppendStatus
from ...base.errors import (
    Busy,
    CommandInvalid,
    FencepostError,
    LeadershipLost,
    NoEndpoint,
    NoLeader,
    NotLeader,
    OutcomeUnknown,
)
from ...raft.core.level import LevelTooLow
from ..uncertainty import after_unknown

PASSING = (Busy, LeadershipLost, NoEndpoint, NoLeader, NotLeader, OutcomeUnknown)
"""The temporary errors, after which a retry may succeed."""
PAUSE_S = 0.05
BATCH_BYTES_MAX = 1_040_000
"""A batch becomes one proposal, whose limit is 1 MiB."""
_APPEND_BYTES, _RECORD_BYTES = 20, 5
"""The most bytes that msgpack adds to each append, and to each record."""

Ask = Callable[[Timed[Any], float], Awaitable[Any]]
"""Makes one try of a request, within this many seconds."""
_Answer = asyncio.Future[Appended]


class Sender:
    """Sends and retries a log's requests. It can be used from any event loop."""

    def __init__(
        self,
        ask: Ask,
        timeout_s: float,
        *,
        unreachable_s: float | None = None,
        entropy: Callable[[int], bytes] = os.urandom,
    ) -> None:
        """If no endpoint can be reached, a request is retried only until it is ``unreachable_s`` old."""
        self.try_once, self.timeout_s, self._unreachable_s, self.entropy = ask, timeout_s, unreachable_s, entropy
        self._queues: dict[asyncio.AbstractEventLoop, _Queue] = {}
        self._ids = 0, "", count()
        self.read_in: dict[str, int] = {}
        """By cursor, the incarnation of the records that were followed last. A bare offset is taken to be from it."""
        self.followed: dict[str, str] = {}
        """By cursor, the stream that was followed last, or "" once the whole log was."""
        self.savers: dict[object, Callable[[FencepostError | None], Awaitable[None]]] = {}
        """How to close each follower that saves its cursor."""

    async def close_savers(self, reason: FencepostError | None) -> None:
        """Let this loop's followers make their last saves. They then raise ``reason``, or end without one.

        A ``break`` closes its generator only in a later task, which would find the client or the node closed.
        """
        if self.savers:
            await asyncio.gather(*[close(reason) for close in self.savers.copy().values()])

    async def ask[R](self, request: Timed[R], timeout_s: float) -> R:
        now = asyncio.get_running_loop().time
        began, deadline, unknown = now(), now() + timeout_s, None
        while True:
            try:
                reply: R = await self.try_once(request, max(deadline - now(), 0.001))
            except FencepostError as error:
                if not self.repeats(error, now() - began) or now() + 2 * PAUSE_S >= deadline:
                    raise after_unknown(unknown, error)  # noqa: B904 - it stands for ``error``
                unknown = error if isinstance(error, OutcomeUnknown) else unknown
            else:
                return reply
            await asyncio.sleep(PAUSE_S)

    def repeats(self, error: FencepostError, age_s: float) -> bool:
        if isinstance(error, NoEndpoint) and self._unreachable_s is not None:
            return age_s < self._unreachable_s
        return isinstance(error, PASSING)

    def append(
        self,
        records: list[bytes],
        size: int,
        name: str,
        timeout_s: float,
        expected: int | dict[str, int] | None = None,
        streams: str | list[str] | None = None,
    ) -> _Answer:
        """``size`` is that of the records' data and the streams' names. ``name`` is the id, or empty."""
        loop = asyncio.get_running_loop()
        if (queue := self._queues.get(loop)) is None:
            queue = self._queues[loop] = _Queue(self, loop, lambda: self._queues.pop(loop))
        size, deadline, answer = size + _RECORD_BYTES * len(records), loop.time() + timeout_s, loop.create_future()
        is_plain = not name and expected == ({} if streams else None)
        if not (is_plain and queue.join_last(records, streams, size, deadline, answer)):
            append = Append(name or self._new_id(), records, expected, streams)
            size += 4 * len(append.id) + _APPEND_BYTES
            queue.add(
                _Waiting(append, size, deadline - timeout_s, deadline, [(answer, len(records))], bool(name), is_plain)
            )
        return answer

    def _new_id(self) -> str:
        """An id for an append that has none."""
        if (pid := os.getpid()) != self._ids[0]:
            self._ids = pid, self.entropy(10).hex(), count()
        _, prefix, numbers = self._ids
        return f"{prefix}-{next(numbers):08x}"


def unmet(expected: int | dict[str, int] | None, conflict: Appended) -> int:
    """The offset or version that was expected in vain."""
    return expected[conflict.stream] if isinstance(expected, dict) else expected or 0


def _more_for_each(stream: str, records: int) -> int:
    """The most bytes that it adds to name this stream for each record, and not once for all."""
    return (records - 1) * (4 * len(stream) + _RECORD_BYTES)


@dataclass(slots=True)
class _Waiting:
    """One append. Calls that have neither an id nor a condition may share it, which saves storing an id for each."""

    append: Append
    size: int
    began: float
    deadline: float
    answers: list[tuple[_Answer, int]]
    """Each caller's future, with the number of records up to and including its own. Emptied when the append ends."""
    has_own_id: bool
    is_open: bool
    """Whether further calls may join."""
    unknown: OutcomeUnknown | None = None
    """Why an earlier try may have taken effect."""
    goes_alone: bool = False

    def apart(self) -> list[_Waiting]:
        """Split a shared append into one append for each call, and have each sent alone.

        If an earlier try may have taken effect, the append is not split, because a retry needs the same id.
        """
        self.goes_alone = True
        if len(self.answers) <= 1 or self.unknown is not None:
            return [self]
        name, records, starts = self.append.id, self.append.records, [0, *(end for _, end in self.answers)]
        expected, streams, parts = self.append.expected, self.append.streams, []
        for start, (answer, end) in zip(starts, self.answers, strict=False):
            part = Append(f"{name}.{start}", records[start:end], expected, streams and streams[start:end])
            parts.append(replace(self, append=part, answers=[(answer, end - start)]))
        return parts

    def is_awaited(self) -> bool:
        return any(not answer.done() for answer, _ in self.answers)

    def succeed(self, result: Appended) -> None:
        if (
            self.unknown
            and result.status == AppendStatus.CONFLICT
            and result.offset < unmet(self.append.expected, result)
        ):
            # The outcome stays unknown: the log or the stream can still grow to what was expected, and a delayed
            # earlier try would then succeed.
            self.fail(self.unknown)
            return
        total, answers, self.answers = len(self.append.records), self.answers, []
        for answer, end in answers:
            if not answer.done():
                answer.set_result(result if end == total else Appended(result.status, result.offset - total + end))

    def fail(self, error: FencepostError) -> None:
        if self.unknown is not None:
            what = f"append {self.append.id}" if self.has_own_id else "the append"
            remedy = "retry with the same id" if self.has_own_id else "read the log before you append it again"
            message = f"{what} may have taken effect: {self.unknown.message}"
            unknown = OutcomeUnknown(message, tried=self.unknown.tried, next_step=remedy)
            error = unknown if error is self.unknown else after_unknown(unknown, error)
        self.is_open, answers, self.answers = False, self.answers, []
        for answer, _ in answers:
            if not answer.done():
                answer.set_exception(error)


class _Queue:
    """The appends of one event loop. Only one batch is under way, so they take effect in the order of the calls.

    Those that arrive meanwhile form the next batch. The queue ends, and calls ``ended``, as soon as it is empty.
    """

    def __init__(self, sender: Sender, loop: asyncio.AbstractEventLoop, ended: Callable[[], object]) -> None:
        self._sender, self._loop, self._ended = sender, loop, ended
        self._waiting: list[_Waiting] = []
        self._busy_until = 0.0
        self._task = loop.create_task(self._send_all(), name="fencepost-appends")

    def add(self, waiting: _Waiting) -> None:
        self._waiting.append(waiting)
        if waiting.deadline < self._busy_until:
            self._loop.call_at(waiting.deadline, self._expire, waiting, self._busy_until)

    def join_last(
        self, records: list[bytes], streams: str | list[str] | None, size: int, deadline: float, answer: _Answer
    ) -> bool:
        """Add the records to the newest append, if it is open, has room, and has almost the same deadline.

        Either all records of an append have a stream, or none has.
        """
        if not (self._waiting and (last := self._waiting[-1]).is_open and 0 <= deadline - last.deadline < PAUSE_S):
            return False
        append, total = last.append, len(last.append.records) + len(records)
        if isinstance(streams, str):
            size += _more_for_each(streams, len(records))
            streams = [streams] * len(records)
        if isinstance(append.streams, str):
            size += _more_for_each(append.streams, len(append.records))
        if total > APPEND_RECORDS_MAX or last.size + size > APPEND_BYTES_MAX or bool(streams) != bool(append.streams):
            return False
        if isinstance(append.streams, str):
            last.append = Append(append.id, append.records, {}, [append.streams] * len(append.records))
        if isinstance(names := last.append.streams, list):
            names += streams or ()
        last.append.records.extend(records)
        last.size += size
        last.answers.append((answer, total))
        return True

    def _expire(self, waiting: _Waiting, busy_until: float) -> None:
        # Only the try that was running when this append arrived can outlast its deadline. Later tries respect it.
        if self._busy_until == busy_until:
            waiting.fail(Busy("not appended, because earlier appends still wait for the cluster", next_step="retry"))

    async def _send_all(self) -> None:
        try:
            while batch := self._next_batch():
                await self._send(batch)
        except Exception as error:  # A fault of ours must not leave the callers waiting.
            for each in self._waiting:
                each.fail(FencepostError(f"appending raised {error!r}"))
            raise
        finally:
            self._ended()
            for answer, _ in chain.from_iterable(each.answers for each in self._waiting):
                answer.cancel()

    def _next_batch(self) -> list[_Waiting]:
        self._waiting = [each for each in self._waiting if each.answers and each.is_awaited()]
        size = records = fitting = 0
        for each in self._waiting:
            size, records = size + each.size, records + len(each.append.records)
            if fitting and (self._waiting[0].goes_alone or size > BATCH_BYTES_MAX or records > APPEND_RECORDS_MAX):
                break
            fitting, each.is_open = fitting + 1, False
        return self._waiting[:fitting]

    async def _send(self, batch: list[_Waiting]) -> None:
        now, request = self._loop.time, AppendRecords([each.append for each in batch])
        self._busy_until = min(each.deadline for each in self._waiting)
        try:
            reply = await self._sender.try_once(request, max(self._busy_until - now(), 0.001))
        except FencepostError as error:
            self._busy_until = 0.0
            # A node refuses the whole batch if one record does not fit its type, or has a stream too early. Send each
            # call alone, so that only the wrong one fails.
            if isinstance(error, CommandInvalid | LevelTooLow) and not batch[0].goes_alone:
                self._waiting[: len(batch)] = chain.from_iterable(each.apart() for each in batch)
                return
            for each in batch:
                each.unknown = error if isinstance(error, OutcomeUnknown) else each.unknown
                if not self._sender.repeats(error, now() - each.began):
                    each.fail(error)
            if isinstance(error, PASSING):
                await asyncio.sleep(PAUSE_S)
                self._end_overdue(error)
        else:
            self._busy_until = 0.0
            for each, result in zip(batch, reply.results, strict=True):
                each.succeed(result)

    def _end_overdue(self, error: FencepostError) -> None:
        """Fail the appends whose deadline is too close for another try, which could only end in an unknown outcome."""
        unsent = Busy(f"not appended, because earlier appends have no answer: {error.message}", next_step="retry")
        for each in self._waiting:
            if each.deadline <= self._loop.time() + PAUSE_S:
                each.fail(unsent if isinstance(error, OutcomeUnknown) and each.unknown is None else error)
