"""Waits for the commands that a proposal has enqueued. Every node applies their outcomes, so it needs no leader."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any

from ...api.proposals.envelope import ApplyResult, decode_names
from ...base.errors import CommandFailed, FencepostError, OutcomeUnknown, ResultLost
from ...base.owner_loop import OwnerLoop
from ...base.times import Duration, optional_seconds
from ...base.values import json_or_text, suggested
from ...outbox.state.changes import Changes
from ...outbox.state.command_state import CommandState
from ...outbox.state.enqueued import default_id
from ...outbox.state.record import AT_REST, CommandRecord
from ...outbox.state.state import OutboxState
from ...raft.core.entry import Entry, Snapshot
from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from .deadlines import Deadlines

_Waiter = asyncio.Future[CommandRecord | None]
Decode = Callable[[CommandRecord], Any]
"""Converts a command's result to its effect's type."""


def untyped_result(command: CommandRecord) -> Any:
    return json_or_text(command.result)


@dataclass(slots=True, unsafe_hash=True)
class EnqueuedCommand:
    """A command that ``apply`` has enqueued. It is committed, and runs whether or not anybody waits for it."""

    operation_id: str
    _position: tuple[int, int] = field(repr=False)
    _time_ns: int = field(repr=False)
    _awaited: Callable[[EnqueuedCommand, float | None], Awaitable[Any]] = field(repr=False, compare=False)

    async def result(self, timeout_s: Duration | None = None) -> Any:
        """Wait until the command has been executed, and return its result, converted to its effect's type.

        Raises :class:`CommandFailed` (failed, cancelled or dead), :class:`ResultLost`, or :class:`OutcomeUnknown` (in
        doubt, forgotten, or unfinished after ``timeout_s``, by default 30 seconds).
        """
        return await self._awaited(self, optional_seconds(timeout_s))


class Awaited(LoopObserver):
    """Lets callers wait for enqueued commands to end. ``catch_up(timeout_s)`` makes a linearizable read."""

    def __init__(
        self,
        loop: RaftLoop,
        outbox: OutboxState,
        catch_up: Callable[[float], Awaitable[object]],
        timeout_s: float,
        decode: Decode,
    ) -> None:
        self._loop, self._outbox, self._catch_up, self._timeout_s = loop, outbox, catch_up, timeout_s
        self._deadlines = Deadlines(loop.event_loop)
        self._unplaced: dict[_Waiter, EnqueuedCommand] = {}
        self._unfinished: dict[str, dict[_Waiter, EnqueuedCommand]] = {}
        self._placed = outbox.placed
        self._decode = decode
        owner = OwnerLoop()
        self._on_owner_loop = lambda handle, timeout_s: owner.run(self._result(handle, timeout_s))

    def has_waiters(self) -> bool:
        return bool(self._unfinished)

    def handles(self, applied: ApplyResult) -> tuple[EnqueuedCommand, ...]:
        time_ns, names = decode_names(applied)
        index, wait = applied.index, self._on_owner_loop
        return tuple([EnqueuedCommand(name, (index, at), time_ns, wait) for at, name in enumerate(names) if name])

    async def _result(self, handle: EnqueuedCommand, timeout_s: float | None) -> Any:
        self._loop.apply_promptly()
        now = self._loop.event_loop.time
        deadline = now() + (self._timeout_s if timeout_s is None else timeout_s)
        try:
            while (command := await self._rest(handle, deadline)) and command.state is not CommandState.SUCCEEDED:
                await self._catch_up(max(deadline - now(), 0.001))  # A missed redrive could make the failure outdated.
                if (command := self._find(handle)) is None or command.state in AT_REST:
                    break
        except (TimeoutError, FencepostError) as error:
            raise _unknown(handle, "has not been seen to end") from error
        if command is None:
            raise _unknown(handle, "has been forgotten")
        if command.state is CommandState.IN_DOUBT or (command.state is CommandState.DEAD and command.maybe_applied):
            raise _unknown(handle, f"is in doubt: {command.error}")
        name = command.operation_id
        if command.state is not CommandState.SUCCEEDED:
            show = suggested("command show", name, "--history")
            raise CommandFailed(f"operation {name} is {command.state}: {command.error}", next_step=show)
        try:
            return self._decode(command)
        except ValueError as error:
            raise ResultLost(f"operation {name} succeeded, but its result does not fit: {error}") from error

    async def _rest(self, handle: EnqueuedCommand, deadline: float) -> CommandRecord | None:
        waiter: _Waiter = self._loop.event_loop.create_future()
        key = self._deadlines.add(waiter, deadline)
        try:
            self._look(waiter, handle)
            return await waiter
        finally:
            self._deadlines.remove(key)
            self._unplaced.pop(waiter, None)
            if (others := self._unfinished.get(handle.operation_id)) and others.pop(waiter, None) and not others:
                del self._unfinished[handle.operation_id]

    def _find(self, handle: EnqueuedCommand) -> CommandRecord | None:
        """Try the default id first: if the chosen id was taken, the command became a dead letter under the default."""
        (index, number), find = handle._position, self._outbox.commands.get
        return find(default_id(index, handle._time_ns, number)) or find(handle.operation_id)

    def _look(self, waiter: _Waiter, handle: EnqueuedCommand) -> None:
        if waiter.done():
            return
        if self._loop.stopped:
            waiter.set_exception(FencepostError("the node has stopped"))
        elif handle._position > self._outbox.placed:
            self._unplaced[waiter] = handle
        elif (command := self._find(handle)) is None or command.state in AT_REST:
            waiter.set_result(command)
        else:
            self._unfinished.setdefault(handle.operation_id, {})[waiter] = handle

    def _look_again(self, *, at_all: bool) -> None:
        waiting, self._unplaced, self._placed = self._unplaced, {}, self._outbox.placed
        while at_all and self._unfinished:
            waiting |= self._unfinished.popitem()[1]
        for waiter, handle in waiting.items():
            self._look(waiter, handle)

    # -- LoopObserver -------------------------------------------------------------------------------

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        if self._unplaced and self._placed != self._outbox.placed:
            self._look_again(at_all=False)

    def commands_changed(self, changes: Changes) -> None:
        for command in changes.settled if self._unfinished else ():
            for waiter in self._unfinished.pop(command.operation_id, ()):
                if not waiter.done():
                    waiter.set_result(command)

    def restored(self, snapshot: Snapshot) -> None:
        self._look_again(at_all=True)

    def stopped(self) -> None:
        self._look_again(at_all=True)


def _unknown(handle: EnqueuedCommand, why: str) -> OutcomeUnknown:
    name = handle.operation_id
    return OutcomeUnknown(f"operation {name} is committed, but {why}", next_step=suggested("command show", name))
