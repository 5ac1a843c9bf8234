"""``fencepost record append --lines``.

Each record has an id of its own, made of the run's id and the record's number. A repeat therefore recognises it,
however the input is cut into batches. A batch is one request, and the next is sent only after its answer, so the
records that were appended are always the beginning of the input.
"""

import asyncio
import shlex
import threading
from collections.abc import AsyncIterator, Iterator, Sequence
from concurrent.futures import Future
from itertools import takewhile
from typing import NamedTuple

from ....api.records import APPEND_BYTES_MAX, OFFSET_MAX, Append, Appended, AppendRecords, AppendStatus
from ....base.errors import CommandInvalid, FencepostError, OffsetConflict, OperationIdReused, Outcome
from ....client.log.sending import Sender
from ...app import Session
from ...input_files import RECORD_CHARACTERS_MAX, TOO_LONG
from ...output import PARTLY_COMMITTED
from .formats import to_record

BATCH_LINES_MAX = 1000
ID_SUFFIX_BYTES = 20
"""The room that a record's number needs in its id."""
_APPEND_BYTES = ID_SUFFIX_BYTES + 20
"""The bytes that each line adds to a request, besides its data, the run's id and the stream's name."""


class Job(NamedTuple):
    """What a run was asked to do. ``may_repeat`` is whether an earlier run can have used ``identity``."""

    identity: str
    may_repeat: bool
    stream: str | None
    expected: int | None
    """The stream's version before the first line of the input. Without a stream, it is the log's last offset."""


class _Line(NamedTuple):
    number: int
    data: bytes


async def append_lines(session: Session, chunks: Iterator[str], job: Job, format_: str, again: str) -> None:
    """``again`` says how to repeat the run."""
    render = session.render
    # A request can name the stream twice for each line, since it also expects a version of it.
    overhead_bytes = len(job.identity.encode()) + 2 * len((job.stream or "").encode()) + _APPEND_BYTES
    async with session.client() as client:
        run = _Run(client.log()._sender, job)
        try:
            async for batch in _batches(chunks, format_, overhead_bytes):
                await run.append(batch)
        except asyncio.CancelledError:
            render.warning(f"interrupted: {run.progress(unknown=True)}; {again}")
            raise
        except FencepostError as error:
            unknown, reused = error.outcome is Outcome.UNKNOWN, isinstance(error, OperationIdReused)
            if unknown:
                error.next_step = again
            elif not (reused or isinstance(error, OffsetConflict)):
                # Keep the error's own next step, which may say which node to start or what to correct.
                render.warning(again)
            # If two runs use one id at the same time, the rest of the batch may have been appended.
            error.message = f"{run.progress(unknown=unknown or reused)}: {error.message}"
            if run.records:
                error.add_note(PARTLY_COMMITTED)
            raise
    render.notice(f"records appended: {run.records - run.replayed:,}; by an earlier run: {run.replayed:,}")
    body = {"id": job.identity, "offset": run.offset, "records": run.records, "replayed": run.replayed}
    render.show_text("LineAppend", body, [str(run.offset)] if run.offset else [])


class _Run:
    """Appends batches, and knows how far it has got."""

    def __init__(self, sender: Sender, job: Job) -> None:
        self._sender, self._job, self._may_repeat = sender, job, job.may_repeat
        self.records = self.replayed = self._line = 0
        self.offset: int | None = None
        self._sent: Sequence[_Line] = ()

    def progress(self, *, unknown: bool) -> str:
        done = f"the input is committed through line {self._line}, at offset {self.offset}"
        if unknown and self._sent:
            doubt = f"the outcome of lines {self._sent[0].number} to {self._sent[-1].number} is unknown"
            return f"{done}, and {doubt}" if self.records else doubt
        return f"{done}, and this run appended nothing after it" if self.records else "this run committed no line"

    async def append(self, batch: Sequence[_Line]) -> None:
        try:
            if self._may_repeat:
                batch = await self._without_earlier(batch)
            # Each append of a request succeeds or fails by itself. So after a conflict, a later line of the same
            # request could find the version that it expects. That is why lines with an expectation go one by one.
            while batch:
                self._sent = part = batch if self._job.expected is None else batch[:1]
                self._count(part, await self._send(part))
                self._sent, batch = (), batch[len(part) :]
        except CommandInvalid as error:
            if len(batch) == 1:
                error.message = f"line {batch[0].number}: {error.message}"
                raise
            self._sent = ()
            # A node refuses the whole batch if one record does not fit the log's type. Halving finds that line.
            await self.append(batch[: len(batch) // 2])
            await self.append(batch[len(batch) // 2 :])

    async def _without_earlier(self, batch: Sequence[_Line]) -> Sequence[_Line]:
        """Return the lines that no earlier run has appended. Raises if an earlier run used an id for other data.

        The ids are looked up by appending with an expectation that never matches, so this appends nothing.
        """
        results = await self._ask(batch, OFFSET_MAX)
        known = list(takewhile(lambda result: result.status != AppendStatus.CONFLICT, results))
        self._count(batch, known)
        self.replayed += len(known)
        self._may_repeat = len(known) == len(batch)
        return batch[len(known) :]

    async def _send(self, lines: Sequence[_Line]) -> list[Appended]:
        if self._job.expected is None:
            return await self._ask(lines, None)
        (one,) = self._appends(lines, expected := self._job.expected + self.records)
        # Unlike ``ask``, this knows whether a conflict after a lost answer settles the outcome.
        result = await self._sender.append(one.records, 0, one.id, self._sender.timeout_s, one.expected, one.streams)
        if result.status != AppendStatus.CONFLICT:
            return [result]
        error = OffsetConflict._at(expected, result.offset, result.stream)
        if self.records:
            error.message = f"line {lines[0].number}: {error.message}"
            options = f"--id {shlex.quote(self._job.identity)} --expected {result.offset - self.records}"
            error.next_step = f"read the newer records; to append the rest after them, repeat the input with {options}"
        raise error

    async def _ask(self, batch: Sequence[_Line], expected: int | None) -> list[Appended]:
        return (await self._sender.ask(AppendRecords(self._appends(batch, expected)), self._sender.timeout_s)).results

    def _appends(self, batch: Sequence[_Line], expected: int | None) -> list[Append]:
        identity, stream = self._job.identity, self._job.stream
        wanted = expected if stream is None else {} if expected is None else {stream: expected}
        numbered = enumerate(batch, self.records + 1)
        return [Append(f"{identity}:{number}", [line.data], wanted, stream) for number, line in numbered]

    def _count(self, batch: Sequence[_Line], results: list[Appended]) -> None:
        for line, result in zip(batch, results, strict=False):
            if result.status == AppendStatus.ID_REUSED:
                rest = f"the earlier lines are in the log; append the rest, from line {line.number}, with a new --id"
                raise OperationIdReused(
                    f"line {line.number} differs from record {result.offset}, which a run with this id appended",
                    next_step=rest if self.records else "give each input an --id of its own",
                )
            self.records, self._line, self.offset = self.records + 1, line.number, result.offset


async def _batches(chunks: Iterator[str], format_: str, overhead_bytes: int) -> AsyncIterator[list[_Line]]:
    """Raises :class:`CommandInvalid` for a malformed line, after the lines before it."""
    number = 0
    async for texts in _arrived_lines(chunks):
        batch, size = list[_Line](), 0
        for text in texts:
            number += 1
            if not (text if format_ == "text" else text.strip()):
                continue
            try:
                data = _record_of(text, format_)
            except CommandInvalid as error:
                if batch:
                    yield batch
                raise CommandInvalid(f"line {number}: {error.message}") from error
            if batch and (len(batch) == BATCH_LINES_MAX or size + len(data) > APPEND_BYTES_MAX):
                yield batch
                batch, size = [], 0
            batch.append(_Line(number, data))
            size += len(data) + overhead_bytes
        if batch:
            yield batch


def _record_of(text: str, format_: str) -> bytes:
    if len(text) > RECORD_CHARACTERS_MAX:
        raise CommandInvalid(f"it is {TOO_LONG}")
    if len(data := to_record(text, format_)) > APPEND_BYTES_MAX:
        raise CommandInvalid(f"its record is larger than the limit of {APPEND_BYTES_MAX} bytes")
    return data


async def _arrived_lines(chunks: Iterator[str]) -> AsyncIterator[list[str]]:
    """Yields the complete lines that have arrived, without waiting for more. Stops at a line that is too long."""
    rest, has_line_feeds = "", False
    while len(rest) <= RECORD_CHARACTERS_MAX + 1 and (chunk := await _next_chunk(chunks)) is not None:
        *lines, rest = (rest + chunk).split("\n")
        has_line_feeds |= bool(lines)
        yield [line.removesuffix("\r") for line in lines]
    if len(rest) > RECORD_CHARACTERS_MAX + 1 or has_line_feeds:
        yield [rest.removesuffix("\r")]
    else:  # Some programs for the Mac end their lines with a carriage return alone.
        yield rest.split("\r")


async def _next_chunk(chunks: Iterator[str]) -> str | None:
    """A daemon thread reads, so that an idle pipe blocks neither the loop nor the exit."""
    future: Future[str | None] = Future()
    future.set_running_or_notify_cancel()

    def read() -> None:
        try:
            future.set_result(next(chunks, None))
        except Exception as error:  # The task that awaits the future raises it.
            future.set_exception(error)

    threading.Thread(target=read, name="lines-input", daemon=True).start()
    return await asyncio.wrap_future(future)
