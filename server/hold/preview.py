"""Lists the commands that would start as soon as a held cluster is released.

The list errs on the side of naming too much: a limit, a horizon or a command in doubt may yet keep a command back. It
lacks the follow-ups of commands that end after the release.
"""

import asyncio
import sys
from collections.abc import Mapping, Sequence
from itertools import chain
from typing import NamedTuple

from ...api.hold import DueCommand, Released
from ...base.token import FencingToken
from ...outbox.dispatch.choosing.queue import DispatchQueue
from ...outbox.dispatch.context import ManagedResource
from ...outbox.dispatch.policy import OnDead
from ...outbox.dispatch.scans import in_slices
from ...outbox.resource import Guarantee
from ...outbox.state.cancelling import is_being_cancelled
from ...outbox.state.codec import Command, digest
from ...outbox.state.command_state import CommandState
from ...outbox.state.follow_ups import origin_of
from ...outbox.state.on_end import MACHINE
from ...outbox.state.record import AT_REST, TERMINAL, CommandRecord
from ...outbox.state.uncertainty import incarnation_start
from ...sources.agreement.store import CounterpartStore
from ...sources.ending_rows import KeptEnding
from ...sources.table import BATCH_ROWS, run_on
from .reading import SourceReader


class _Candidate(NamedTuple):
    command: DueCommand
    record: CommandRecord


class Preview:
    """Create it on the node's loop, and call :meth:`complete` on the relays' thread."""

    def __init__(self, records: CounterpartStore, token: FencingToken, managed: Mapping[str, ManagedResource]) -> None:
        self._records = records
        self._token = token
        self._now_ns = records.effects.now_ns()
        self._naked = {name for name, each in records.effects.resources.items() if each.guarantee is Guarantee.NAKED}
        self._paused = set(records.loop.applier.cluster.pauses)
        self._candidates: dict[str, _Candidate] = {}
        """By id, in the order of their lanes."""
        self._letters: dict[str, CommandRecord] = {}
        self._queues = {
            name: DispatchQueue(frozenset(), dead_blocks=each.definition.dispatch.on_dead is OnDead.BLOCK)
            for name, each in managed.items()
        }
        """They get only the dead letters, and say which commands those would block."""

    async def complete(self, reply: Released, readers: Mapping[str, SourceReader], limit: int) -> None:
        """Add the list to the reply."""
        node_loop, endings = self._records.loop.event_loop, dict[str, KeptEnding]()
        await run_on(node_loop, self._add_log)
        for name, reader in readers.items():
            await reader.begin()
            rows = []
            async for _, command, was_taken in reader.rows():
                in_doubt = was_taken and command.resource in self._naked
                due = DueCommand(command.operation_id, command.resource, command.effect, name, in_doubt)
                rows.append(_Candidate(due, _record_of_row(command)))
            await run_on(node_loop, self._add_rows, rows)
        for reader in readers.values():
            await reader.add_endings(self._candidates.keys() | self._letters.keys(), endings)
        await run_on(node_loop, self._add_letters, endings)
        cancelled = set[str]().union(*(each.cancelled for each in readers.values()))
        waiting_lanes = set[tuple[str, str]]()
        for name, (due, each) in self._candidates.items():
            lane, is_due = (each.resource, each.lane), each.not_before_ns <= self._now_ns
            if name in cancelled or _has_ended(each, endings.get(name)):
                reply.settled += is_due
            elif not is_due:
                waiting_lanes.add(lane)
            elif not (each.lane and lane in waiting_lanes) and self._may_start(each):
                reply.due += 1
                reply.commands += [due] * (reply.due <= limit)

    def _may_start(self, command: CommandRecord) -> bool:
        is_blocked = (queue := self._queues.get(command.resource)) and queue.dead_ahead(command)
        return not (is_blocked or command.resource in self._paused or 0 < command.deadline_ns <= self._now_ns)

    # -- on the node's loop -----------------------------------------------------------------------

    async def _add_log(self) -> None:
        machine = self._records.machine
        start = incarnation_start(machine, *self._token, self._now_ns)
        for part in in_slices(chain(*map(dict.values, (*machine.pending.values(), *machine.dead.values())))):
            for each in part:
                if each.state is CommandState.DEAD:
                    self._letters[each.operation_id] = each
                if each.state in AT_REST or each.cancel_ns or is_being_cancelled(machine, each):
                    continue
                in_doubt = each.resource in self._naked and start.inherited(each)
                due = DueCommand(each.operation_id, each.resource, each.effect, "", in_doubt, origin_of(each) or "")
                self._candidates[due.id] = _Candidate(due, each)
            await asyncio.sleep(0)

    async def _add_letters(self, endings: Mapping[str, KeptEnding]) -> None:
        """A dead letter that was redriven or discarded after the backup gets that ending, which frees its lane."""
        for part in in_slices(self._letters.values()):
            for each in part:
                ending, queue = endings.get(each.operation_id), self._queues.get(each.resource)
                if queue and each.state is CommandState.DEAD and (ending is None or ending.state is CommandState.DEAD):
                    queue.died(each)
            await asyncio.sleep(0)

    async def _add_rows(self, rows: Sequence[_Candidate]) -> None:
        """Add the rows as candidates. A row whose id is already in the log is skipped, since it would not run."""
        machine = self._records.machine
        for number, each in enumerate(rows):
            if not number % BATCH_ROWS or machine.archive.may_hold(each.command.id):
                await asyncio.sleep(0)  # One turn of the event loop reads the archive at most once.
            if each.command.id not in machine.commands:
                self._candidates.setdefault(each.command.id, each)


def _record_of_row(command: Command) -> CommandRecord:
    """A row's command would come after all that the log has."""
    record = CommandRecord(*command[:4], b"", digest(command), 0, 0, 0, lane_position=sys.maxsize)
    record.not_before_ns, record.deadline_ns = command.not_before_ns, command.deadline_ns
    return record


def _has_ended(command: CommandRecord, ending: KeptEnding | None) -> bool:
    """Whether a source's kept ending shows that the command will not run.

    A command for the state machine always runs again, because the machine was restored together with the log.
    """
    if ending is None or not ending.is_of(command.digest) or command.resource == MACHINE:
        return False
    return ending.cancel or (ending.state in TERMINAL and not ending.cannot_report)
