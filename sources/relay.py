"""Moves one source's rows into the log during one term of leadership. Runs off the node's loop.

A row is deleted only after its command is committed, and the log deduplicates by operation id. So any step may be
interrupted, repeated, or executed by two relays.
"""

import asyncio
from collections.abc import Callable, Collection, Coroutine, Hashable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from ..base.errors import Busy, CommandInvalid, FencepostError, NotFound
from ..base.logs import get_logger
from ..base.redaction import code_in, redacted
from ..outbox.row_errors import RowError, kind_of
from ..outbox.state.codec import Command, encode
from ..outbox.status import Exposure
from .address_watch import AddressWatch
from .agreement.exchange import Exchange
from .cancellations import Cancellations
from .pace import Pace
from .reused_rows import ReusedRows
from .rows import Reason, command_of
from .settings import as_source
from .submitter import Batch, BatchSubmitter, Outcome, Submission
from .table import FIRST_ID, Owner, Row, Skipped, Survey, Table, TableChanged, qualified, run_on
from .window import FEW_LANES, Pause

_LOG = get_logger("fencepost.sources")

RETRY_S = 0.5
SURVEY_S = 1.0
UNREAD_SEARCH_S = 5.0
RESUME_S = 0.1
UNDELETED_MAX = 100_000
_GATHER_PER_ROW_S, _GATHER_MAX_S = 0.002, 0.1


@dataclass
class RelayProgress:
    """A relay's counters and last error. The relay writes them, and the node's loop reads them."""

    state: str = "waiting"
    last_error: str = ""
    failure: tuple[str, str, str] = ("", "", "")
    """The last error, its redacted form, and the remedy."""
    reads: int = 0
    relayed: int = 0
    errors: int = 0
    """The number of refused rows plus the number of failed reads."""
    survey: Survey | None = None
    unread_tables: Sequence[str] = ()
    exposures: Sequence[Exposure] = ()
    holding: Mapping[str, Pause] = field(default_factory=dict)
    """Why due rows are left in the table, by resource or :func:`~.table.qualified` lane."""
    postponing: Collection[str] = ()
    """The resources whose rows are left in the table because they are scheduled, or behind scheduled commands."""
    count_failures: int = 0
    """How often in a row the table could be read, but its rows could not be counted."""
    count_error: str = ""
    counting_since_ns: int = 0
    """When the running count began, or 0."""
    relayed_ns: dict[str, int] = field(default_factory=dict)
    """When a row was last taken, by resource."""
    drained_ns: int = 0
    """The relay has dealt with the rows that were ready at this time."""


class Relay:
    def __init__(
        self,
        name: str,
        connect: Callable[[], Table],
        owner: Owner,
        effects: Collection[str],
        submitter: BatchSubmitter,
        cancellations: Cancellations,
        exchange: Exchange,
        reused: ReusedRows,
        node_loop: asyncio.AbstractEventLoop,
    ) -> None:
        """``effects`` has the :func:`~.table.qualified` name of each effect that this node defines."""
        self.progress = RelayProgress()
        self._name = name
        self._connect = connect
        self._table, self._survey_table, self._probe = connect(), connect(), connect()
        self.address = AddressWatch(name, self._table, self._survey_table, submitter.now_ns, exchange.interrupted)
        self._reused = reused
        self._owner = owner
        self._effects = effects
        self._submitter = submitter
        self._cancellations = cancellations
        self.exchange = exchange
        self._node_loop = node_loop
        self._skipped = Skipped()
        self.stop: Future[None] = Future()
        """Cancelling this future, on any thread, stops the relay."""
        self._passes, self._sweeps = Pace(3), Pace(10)
        """These space out the passes over the table and the sweeps. The cost of a pass is that of its slowest read."""
        self._unmarked: set[str] = set()
        """The lanes that reads skip until the next pass, because a row blocks them that has no error in the table."""
        self._undeleted: set[tuple[int, Hashable]] = set()
        """Rows that were committed to the log but could not be deleted from the table.

        They are never resubmitted: the cluster may have forgotten their ids, and would then execute them again.
        """
        self._effect_lost: set[int] = set()
        """The ids of the rows that stay in the table until their commands are redone."""
        self._stranded = False
        self._at_end = False
        """Whether the last read has reached the end of the table."""
        self._search_all = True
        """Whether the whole table has to be searched for cancellations, because reads omit the rows with an error."""
        self._delivered: set[int] = set()
        """The row ids of the cancellations that were read. A sweep deletes no others: one that commits during the sweep
        may come with a row that the scan has already passed.
        """
        self._sweep_at = 0.0

    async def run(self) -> None:
        """Relay rows until stopped. The inner tasks are cancelled only once, so they always close their connections.

        A driver may replace that cancellation by an error, which they would survive. So their loops also read ``stop``.
        """
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(_using(self._table, self._run))
            tasks.create_task(_using(self._survey_table, self._survey))
            tasks.create_task(_using(self._probe, self._watch_address))
            await asyncio.wrap_future(self.stop)

    async def _watch_address(self) -> None:
        while not self.stop.cancelled():
            await self.address.watch(self._probe)

    async def _run(self) -> None:
        while not self.stop.cancelled():
            try:
                with as_source(self._name):
                    await self._relay()
            except TableChanged:
                self.exchange.interrupted()
                await asyncio.sleep(RESUME_S / 10)
            except Exception as error:  # No failure of a source may stop the node or the relay.
                self.exchange.interrupted()
                self._failed(error)
                await asyncio.sleep(RETRY_S)

    async def _relay(self) -> None:
        if self._table.server:
            self._cancellations.read_ns = 0  # Scheduled commands wait again: a new server may have other cancellations.
        await self.exchange.begin(self._table, self._owner, self._effects)
        self._cancellations.late.offered.update(self.exchange.offered)
        await self._compare_clocks()
        self._rewind()
        self._search_all = True
        window, time = self._submitter.window, asyncio.get_running_loop().time
        empty_reads, resumed_at = 0, time()
        while not self.stop.cancelled():
            read_ns = self._submitter.now_ns()
            found, more, advanced = await self.step()
            if not more:
                self.progress.drained_ns = read_ns
            if self._cancellations.unswept and time() >= self._sweep_at:
                await self.sweep()
            await self.exchange.tend(self._table)
            self.progress.reads += 1
            if self.progress.state != "active":
                self.progress.state, self.progress.last_error = "active", ""
                _LOG.info("source_active", source=self._name)
            # A pause may end only to begin again, so report its end only once this pass has taken a row or finished.
            if window.paused or advanced or not more:
                self.progress.holding = window.paused.copy()
            if (postponing := window.postponing) or advanced or not more:
                self.progress.postponing = postponing
            empty_reads = 0 if found else empty_reads + 1
            # Starting again means scanning the rows that stay. That must not happen so often that it burdens the
            # database, or so early that no pass gets beyond those rows.
            stranded = self._stranded and not more
            rested = time() >= resumed_at + max(RESUME_S, self._passes.rest_s)
            if rested and (advanced or not more) and (stranded or self._skipped.paused or self._skipped.deferred):
                resumed_at = time()
                self._passes.begin()
                if await run_on(self._node_loop, self._submitter.resume, stranded):
                    self._rewind()
                    continue
            if not found:
                await self._table.wait(empty_reads)

    async def _compare_clocks(self) -> None:
        """Measure how far the database's clock is behind cluster time, ignoring what the query's duration explains."""
        before_ns, database_ns = self._submitter.now_ns(), await self._table.now_ns()
        lag_ns = min(max(0, before_ns - database_ns), self._submitter.now_ns() - database_ns)
        self._cancellations.late.clock_lag_ns = lag_ns

    async def step(self) -> tuple[int, bool, bool]:
        """Relay one batch. Returns its size, whether more rows may be ready, and whether it took a due row."""
        skipped = self._skipped = self._submitter.window.skipped
        started, read_ns = asyncio.get_running_loop().time(), self._submitter.now_ns()
        # A long list of lanes makes each read slow. At the end of the table, it is cheaper to drop their rows here.
        window = self._submitter.window
        paused = window.paused if self._at_end and len(window.waiting) > FEW_LANES else skipped.paused
        rows, more = await self._table.read(skipped._replace(paused=[*paused, *self._unmarked]))
        self._at_end = not more
        self._passes.took_s = max(self._passes.took_s, asyncio.get_running_loop().time() - started)
        await self._deliver(rows, more, read_ns)
        if not rows:
            return 0, False, False
        if (fresh := await self._without_cancelled([row for row in rows if row[:2] not in self._undeleted])) is None:
            return len(rows), True, False
        if window.waiting:
            fresh = [row for row in fresh if qualified(row.resource, row.lane) not in window.waiting]
        # Scheduled rows have stayed in the table, and no row may overtake one of them in its lane.
        if lanes := {row.lane for row in fresh if row.lane and row.resource in skipped.deferred}:
            first = await self._table.first_ids(lanes, [*(row.id for row in rows), *dict(self._undeleted)])
            fresh = [row for row in fresh if row.id <= first.get(qualified(row.resource, row.lane), row.id)]
        if (others := await self._without_reused(fresh)) is None:
            return len(rows), True, False
        receipt = self.exchange.receipts(self._table)
        batch = [(row, self._decode(row, receipt(row.id, row.created_s))) for row in others]
        is_noted = await self.exchange.offer(self._table, others, self._in_log())
        if (outcome := await self._submit(batch, more)) is None:
            return 0, False, False
        self.progress.relayed += len(outcome.committed)
        self.progress.relayed_ns |= dict.fromkeys((row.resource for row in outcome.committed), self._submitter.now_ns())
        self._undeleted.update(row[:2] for row in outcome.committed)
        self._effect_lost -= {row.id for row in outcome.committed}
        self._effect_lost |= {row.id for row, error in outcome.refused if kind_of(error) is RowError.EFFECT_LOST}
        # Withdraw the rows that were not committed, or a restore would treat them as possibly executed.
        if is_noted and len(outcome.committed) < len(others):
            await self._table.offer(self._in_log(), insist=False)
        done, time = [row for row in rows if row[:2] in self._undeleted], asyncio.get_running_loop().time
        gathered_at = time() + min((len(rows) + 1) * _GATHER_PER_ROW_S, _GATHER_MAX_S, self._table.poll_s)
        stamp = await self.exchange.issue(self._table, len(done), deferred=not more) if done else None
        if not more:
            # Wait briefly before deleting the rows. The commands can start executing meanwhile, and more rows gather
            # for the next batch, which reduces the load on the application's database.
            await asyncio.sleep(gathered_at - time())
        settled = await self.exchange.settle(self._table, done, outcome.refused, stamp)
        self._undeleted -= {row[:2] for row in done if row.id in settled}
        while len(self._undeleted) > UNDELETED_MAX:
            self._undeleted.pop()
        self._unmarked |= {
            qualified(row.resource, row.lane) for row, _ in outcome.refused if row.lane and row.id not in settled
        }
        self._report(outcome.refused)
        now_ns, committed = self._submitter.now_ns(), {row.id for row in outcome.committed}
        taken = (each.command for row, each in batch if row.id in committed and isinstance(each, Submission))
        return len(rows), more, any(command.not_before_ns <= now_ns for command in taken)

    async def _submit(self, batch: Batch, more: bool) -> Outcome | None:
        """Waits while the cluster takes no rows. Returns None if the relay is stopped meanwhile."""
        while (outcome := await run_on(self._node_loop, self._submitter.submit, batch, more)) is None:
            if self.stop.cancelled():
                return None
            await self.exchange.tend(self._table)
            await asyncio.sleep(RETRY_S / 5)
        return outcome

    def _in_log(self) -> set[int]:
        """The ids of the rows that are still in the table, although the log has their commands."""
        return {row_id for row_id, _ in self._undeleted} | self._effect_lost

    async def _without_cancelled(self, rows: list[Row]) -> list[Row] | None:
        """The rows that are not cancelled. Returns None if some have got new ids, and so must be read again.

        A cancelled row in a lane is not left to the sweep. The database could lose the cancellation before then, and
        the row would run after the later rows of its lane.
        """
        if not self._cancellations.notes:
            return rows
        withdraws = self._cancellations.withdraws
        cancelled = [row for row in rows if withdraws(row) and not row.is_cancellation]
        rows = [row for row in rows if not withdraws(row)]
        if not any(row.lane for row in cancelled):
            return rows
        if await self._submit([], False) is None:  # Wait out any halt, because these rows must not be taken during one.
            return []
        lacking, _ = await self._take_cancelled(cancelled)
        if lacking is None:
            self._rewind()
            return None
        # The log lacks these rows because they are locked or will be refused, so the rows behind them must wait.
        first = {qualified(row.resource, row.lane): row.id for row in reversed(lacking) if row.lane}
        self._unmarked.update(first)
        return [row for row in rows if row.id <= first.get(qualified(row.resource, row.lane), row.id)]

    async def _without_reused(self, rows: list[Row]) -> list[Row] | None:
        """The rows that are to be submitted. Returns None if some have got new ids, and so must be read again."""
        repeats, renamed = await self._reused.sort(rows)
        if not (repeats or renamed):
            return rows
        self._undeleted.update(row[:2] for row in repeats)
        if renamed and await self._table.rename([(row, name, None) for row, name in renamed.items()]):
            self._rewind()
            return None
        # The rows could not be renamed because they are locked, so their lanes wait for the next pass.
        self._stranded |= bool(renamed)
        self._unmarked |= (lanes := {qualified(row.resource, row.lane) for row in renamed if row.lane})
        left_out = {*repeats, *renamed}
        return [row for row in rows if row not in left_out and qualified(row.resource, row.lane) not in lanes]

    async def _deliver(self, rows: list[Row], more: bool, read_ns: int) -> None:
        """Deliver every cancellation that had committed when ``rows`` were read, before any of them is submitted."""
        requests = [row for row in rows if row.is_cancellation]
        found: list[Sequence[Any]] = [(row.id, row.operation_id, None) for row in requests]
        # A read that stopped before the end of the table may have missed cancellations, so search for them separately.
        again, self._search_all = self._search_all, False
        if again:
            self._delivered.clear()
        if more or again:
            found += await self._table.cancellations(again=again)
        self._delivered.update(row_id for row_id, *_ in found)
        if found or (again and self._cancellations.notes) or self._cancellations.awaited_since is not None:
            await run_on(self._node_loop, self._cancellations.deliver, found, requests, read_ns, again)
        else:
            self._cancellations.read_ns = read_ns  # Nothing waits for this read, so the node's loop is not woken.

    async def sweep(self) -> None:
        """Delete the rows of cancelled commands once the log has them, and then their cancellations."""
        cancellations, time = self._cancellations, asyncio.get_running_loop().time
        names = await run_on(self._node_loop, cancellations.to_sweep)
        finished, requests, after = set(names), list[Row](), FIRST_ID
        await self._compare_clocks()
        self._sweeps.begin()
        while True:
            started = time()
            rows = await self._table.rows_of(self._owner, names, after)
            self._sweeps.took_s += time() - started
            if not rows:
                break
            after = rows[-1].id
            requests += [row for row in rows if row.is_cancellation and row.id in self._delivered]
            rows = [row for row in rows if not row.is_cancellation]
            untaken = [row for row in rows if row[:2] not in self._undeleted]
            late = await run_on(self._node_loop, cancellations.late_among, untaken)
            finished -= await self._refuse([(row, error) for row, error in late.items() if error])
            _, unfinished = await self._take_cancelled([row for row in rows if row not in late])
            finished -= unfinished
        finished = await run_on(self._node_loop, cancellations.honoured, finished)
        finished -= await self._delete([row for row in requests if row.operation_id in finished])
        await run_on(self._node_loop, cancellations.swept, finished)
        self._sweep_at = time() + max(self._sweeps.rest_s, 0 if len(finished) == len(names) else SURVEY_S)
        asyncio.get_running_loop().call_at(self._sweep_at, self._table.wake)

    async def _refuse(self, refused: list[tuple[Row, str]]) -> set[str]:
        """Write each error to its row. Returns the operation ids of the rows that were locked or had changed."""
        settled = await self.exchange.settle(self._table, [], refused, None)
        self._report([(row, error) for row, error in refused if row.id in settled])
        return {row.operation_id for row, _ in refused if row.id not in settled}

    def _report(self, refused: Sequence[tuple[Row, str]]) -> None:
        self.progress.errors += len(refused)
        for row, error in refused[:1]:
            _LOG.warning(
                "rows_refused",
                source=self._name,
                rows=len(refused),
                first=row.id,
                error=code_in(error),
                next_step="fencepost status",
            )

    async def _take_cancelled(self, rows: list[Row]) -> tuple[list[Row] | None, set[str]]:
        """Enter these rows' commands in the log, cancelled, and delete the rows.

        Returns the valid rows that the log still lacks, or None if some have got new ids. Also returns the operation
        ids that need another sweep.
        """
        cancellations, commands, done = self._cancellations, dict[Row, Command](), list[Row]()
        for row in rows:
            with suppress(CommandInvalid):
                if row[:2] not in self._undeleted:
                    commands[row] = command_of(row)
            # An invalid row cannot enter the log. Delete it anyway, or it would run once somebody repaired it.
            if row not in commands and row.operation_id in cancellations.notes:
                done.append(row)
        valid, unrenamed = set(commands), await self._rename_cancelled(commands)
        entered = await run_on(self._node_loop, cancellations.enter, commands, self.exchange.receipts(self._table))
        has_new_ids = any(row.operation_id not in unrenamed for row in valid.difference(commands))
        lacking = None if has_new_ids else sorted(valid.difference(entered))
        return lacking, unrenamed | await self._delete(done + entered)

    async def _rename_cancelled(self, commands: dict[Row, Command]) -> set[str]:
        """Take out the new rows that have the ids of lost ones. Returns the ids of those that could not be renamed.

        Each becomes its own cancellation, so that a later sweep gives it a record and a follow-up under its new id.
        """
        notes = self._cancellations.notes.copy()
        _, renamed = await self._reused.sort([row for row in commands if row.operation_id in notes], notes)
        if not renamed:
            return set()
        self._search_all = True  # Set this first, because a rename that raises may still have marked the rows.
        done = await self._table.rename([(row, name, notes[row.operation_id].marked) for row, name in renamed.items()])
        self._stranded = True
        for row in renamed:
            del commands[row]
        return {row.operation_id for row in renamed if row.id not in done}

    async def _delete(self, rows: list[Row]) -> set[str]:
        """Returns the operation ids of the rows that could not be deleted."""
        stamp = await self.exchange.issue(self._table, len(rows)) if rows else None
        deleted = await self.exchange.settle(self._table, rows, [], stamp)
        self._delivered -= deleted
        # Reads may have skipped the rows behind these in their lanes, so start another pass.
        self._stranded |= any(row.lane for row in rows if row.id in deleted)
        return {row.operation_id for row in rows if row.id not in deleted}

    async def cancel(self, operation_id: str, note: str) -> None:
        """Turn a command's row into its cancellation, and wait for the sweep. An invalid row is left alone."""
        table = self._connect()
        try:
            decoded = [(row, self._decode(row)) for row in await table.rows_of(self._owner, [operation_id])]
            valid = [(row, each.command) for row, each in decoded if isinstance(each, Submission)]
            if not valid or not await run_on(self._node_loop, self._submitter.would_accept, valid[0][1]):
                return
            # Mark the last of the rows, because a cancellation withdraws only itself and the rows before it.
            if not await table.settle([], [(valid[-1][0], Reason(note).marked)]):
                raise Busy(f"the row of {operation_id!r} is locked or has just changed", next_step="retry")
        finally:
            self._search_all, self._sweep_at = True, 0  # Search even after a failure, as the mark may be stored.
            self._table.wake()
            await table.close()
        knows, notes = self._submitter.knows, self._cancellations.notes
        while not await run_on(self._node_loop, knows, operation_id) or operation_id in notes:
            if self.stop.cancelled():
                raise Busy(f"the cancellation of {operation_id!r} is stored, and not delivered yet", next_step="retry")
            await asyncio.sleep(RESUME_S / 5)

    async def wake(self) -> None:
        self._table.wake()

    async def refresh(self) -> None:
        """Ask which server has the address, and read the table, both at once."""
        self.address.wake()
        self._table.wake()

    def _decode(self, row: Row, receipt: bytes = b"") -> Submission | FencepostError:
        try:
            command = command_of(row)
        except CommandInvalid as error:
            # Return a copy without the traceback, which would form a cycle with the batch and delay freeing it.
            return CommandInvalid(error.message)
        if qualified(row.resource, row.effect) not in self._effects:
            return NotFound(f"the leader has no resource {row.resource!r} with an effect {row.effect!r}")
        return Submission(command, encode(command), receipt)

    def _rewind(self) -> None:
        self._stranded = self._at_end = False
        self._unmarked.clear()
        self._table.rewind()

    async def _survey(self) -> None:
        """Periodically count the rows, and detect ready rows that reads skipped, such as locked or edited ones."""
        time, pace = asyncio.get_running_loop().time, Pace(10)
        search_at = time() + SURVEY_S  # Wait first, so that this leader's other sources can claim their tables.
        while not self.stop.cancelled():
            started, before, survey = time(), self.progress.survey, None
            # Also skip the rows whose pause has just ended. It may begin again, and they would look like missed rows.
            skipped = self._skipped._replace(
                paused=list(dict.fromkeys([*self._skipped.paused, *self.progress.holding]))
            )
            now_ns = self.progress.counting_since_ns = self._submitter.now_ns()
            try:
                survey = await self._survey_table.survey(skipped, now_ns)
                self.progress.count_failures = 0
            except Exception as error:  # No failure of a source may stop this task.
                self.progress.count_error = _redacted(error, self._name)
                is_outage = self.progress.state != "active"  # The main loop reports outages, so none counts here.
                self.progress.count_failures = 0 if is_outage else self.progress.count_failures + 1
            self.progress.survey, self.progress.counting_since_ns = survey, 0
            if survey and time() >= search_at:
                search_at = time() + UNREAD_SEARCH_S
                with suppress(Exception):  # A fault in somebody else's table must not be reported for this source.
                    self.progress.exposures = await self._survey_table.exposures()
                    self.progress.unread_tables = await self._survey_table.unread_tables(self._owner)
            if survey and before and survey.first_ready is not None and survey.first_ready == before.first_ready:
                self._stranded = True
            pace.begin()
            pace.took_s = time() - started if survey else 0
            await asyncio.sleep(max(SURVEY_S, pace.rest_s))

    def _failed(self, error: Exception) -> None:
        message, remedy = _text_of(error, self._name), error.next_step if isinstance(error, FencepostError) else ""
        text = f"{message}; {remedy}".removesuffix("; ")
        brief = _redacted(error, self._name)
        self.progress.failure = (message, brief, remedy or "check the database and the source's settings")
        if text != self.progress.last_error:
            _LOG.warning("source_unavailable", source=self._name, error=f"{brief}; {remedy}".removesuffix("; "))
        self.progress.state, self.progress.last_error = "unavailable", text
        self.progress.errors += 1


def _redacted(error: Exception, source: str) -> str:
    return redacted(error).removeprefix(f"source {source!r}: ")


def _text_of(error: Exception, source: str) -> str:
    if isinstance(error, FencepostError):
        return error.message.removeprefix(f"source {source!r}: ")
    return f"{type(error).__name__}: {error}"


async def _using(table: Table, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
    try:
        await work()
    finally:
        # ``work`` may have seen ``stop`` before the cancellation arrives. The node must still wait for the connection
        # to close, because SQLite then writes to a file that the application may be about to replace.
        closing = asyncio.ensure_future(table.close())
        try:
            await asyncio.shield(closing)
        finally:
            await closing
