"""Waits until a single node has nothing due, or says what is stuck."""

import asyncio
from contextlib import AsyncExitStack, suppress

from ...api.commands import CommandSummary, GetCommand, ListCommands, RetryCommand
from ...base.errors import FencepostError
from ...embedded.running_node import RunningNode
from ...outbox.state.command_state import CommandState
from ...outbox.state.record import TERMINAL, CommandRecord
from ...sources.coordinator import refused_row
from ...sources.table import Table

POLL_S = 0.005
SHOWN_MAX = 10


class Stuck(AssertionError):
    """Work that is due cannot finish. The message names each command or row, and its error."""


class Drain:
    """``reported`` has the ended commands that earlier drains have reported, by log index. This one adds to it."""

    def __init__(self, node: RunningNode, attempts: int, reported: dict[int, CommandSummary]) -> None:
        self.ended: list[CommandSummary] = []
        self.next_due_ns: int | None = None
        self._node, self._server = node, node.server
        self._attempts, self._reported = attempts, reported
        self._attempts_before: dict[int, int] = {}
        self._busy: list[CommandRecord | str] = []
        self._stuck: list[CommandRecord | str] = []

    async def run(self, timeout_s: float) -> None:
        self._server.loop.campaign()
        deadline = asyncio.get_running_loop().time() + timeout_s
        async with AsyncExitStack() as stack:
            tables = {name: source.connect() for name, source in self._server.sources.sources.items()}
            for table in tables.values():
                stack.push_async_callback(table.close)
            while not await self._is_idle(tables) and asyncio.get_running_loop().time() < deadline:  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)
        await self._collect()
        dead = [each for each in self.ended if each.state is CommandState.DEAD]
        if problems := [*self._stuck, *dead, *self._busy]:
            title = f"work is still due after {timeout_s:g} s" if self._busy else "work is stuck"
            lines = [await self._described(each) for each in problems[:SHOWN_MAX]]
            raise Stuck("\n  ".join([f"{title} ({len(problems)}):", *lines]))

    async def _is_idle(self, tables: dict[str, Table]) -> bool:
        """A handler commits its rows before its command ends, and a row is deleted after its command is in the log. So
        no work is missed if the log stands still while the commands and then the tables are found empty.
        """
        self._node.check()
        self._busy, self._stuck, self.next_due_ns = [], [], None
        server, last_index = self._server, self._server.raft.log.last_index
        resources = server.effects.status().values()
        if server.effects.acting is None or any(not (r.activation == "active" or r.last_error) for r in resources):
            self._busy.append("the node is claiming its resources")
            return False
        is_applied = server.loop.applier.last_applied == last_index and not server.machine.index_queue
        await self._look_at_commands()
        if not self._busy:
            for name, table in tables.items():
                await self._look_at_rows(name, table)
        if not self._busy and not (is_applied and server.raft.log.last_index == last_index):
            self._busy.append("the log is still growing")
        return not self._busy

    async def _look_at_commands(self) -> None:
        effects, lanes, waiting = self._server.effects, set(), []
        for command in [each for pending in self._server.machine.pending.values() for each in pending.values()]:
            if command.lane and (command.resource, command.lane) in lanes:
                if command.deadline_ns > effects.now_ns():
                    self._note_due(command.deadline_ns)
                elif command.deadline_ns and command.state is CommandState.COMMITTED:
                    self._busy.append(command)  # It is about to become a dead letter.
                continue
            lanes.add((command.resource, command.lane))
            attempts = command.attempt - self._attempts_before.setdefault(command.index, command.attempt)
            waits = command.state is CommandState.RETRY_WAIT
            if command.not_before_ns > effects.now_ns():
                self._note_due(command.not_before_ns)
            elif (waits and attempts >= self._attempts) or self._stays_in_doubt(command) or self._is_blocked(command):
                self._stuck.append(command)
            else:
                self._busy.append(command)
                if waits or len(self._busy) == 1:
                    waiting.append(command)
        # The first command may be waiting for its resource's backoff, which other commands have caused.
        for command in waiting:
            with suppress(FencepostError):  # The command may have moved on.
                await self._node.connection.ask(RetryCommand(id=command.operation_id))

    def _is_blocked(self, command: CommandRecord) -> bool:
        tenure = self._server.effects.acting
        session = tenure.session(command.resource) if tenure else None
        return session is not None and session.dispatcher.queue.dead_ahead(command) is not None

    def _stays_in_doubt(self, command: CommandRecord) -> bool:
        tenure = self._server.effects.acting
        session = tenure.session(command.resource) if tenure else None
        return command.state is CommandState.IN_DOUBT and session is not None and session.resolver.idle

    async def _look_at_rows(self, name: str, table: Table) -> None:
        relay = self._server.sources.relay(name)
        if relay.progress.state != "active":
            self._busy.append(f"source {name!r} is {relay.progress.state}: {relay.progress.last_error}")
            return
        survey = await table.survey(relay._skipped._replace(paused=()), self._server.effects.now_ns())
        if survey.first_ready is not None:
            self._busy.append(f"row {survey.first_ready} of source {name!r} has not been relayed")
        if survey.next_due_s is not None:
            self._note_due(round(survey.next_due_s * 1e9))
        for row in (refused_row(*each) for each in survey.refused_rows):
            self._stuck.append(f"row {row.operation_id!r} of source {name!r} was refused: {row.error}")

    def _note_due(self, time_ns: int) -> None:
        self.next_due_ns = min(time_ns, self.next_due_ns or time_ns)

    async def _collect(self) -> None:
        request = ListCommands(states=tuple(TERMINAL), limit=1000)
        while True:
            page = await self._node.connection.ask(request)
            self.ended += [each for each in page.commands if self._reported.setdefault(each.index, each) is each]
            if not page.next_after:
                return
            request.after_index = page.next_after

    async def _described(self, problem: CommandRecord | CommandSummary | str) -> str:
        if isinstance(problem, str):
            return problem
        operation_id = problem.id if isinstance(problem, CommandSummary) else problem.operation_id
        command = await self._node.connection.ask(GetCommand(id=operation_id))
        name = f"command {command.id!r} ({command.resource}.{command.effect})"
        return f"{name} is {command.state} after {command.attempt} attempts: {command.error or command.explanation}"
