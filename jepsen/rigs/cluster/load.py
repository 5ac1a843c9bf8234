"""Submits commands at a fixed rate, retrying each under its id until its outcome is known."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Sequence

from ....client.api import Client
from ....outbox.requests import Answer
from ....outbox.state.codec import Command

PASSES_MAX = 5


class Load:
    """Submits commands and keeps each command's state and result in ``answers``. ``rate`` is in commands per second; 0
    means unlimited.
    """

    def __init__(self, client: Client, *, rate: float = 0.0, window: int = 128) -> None:
        self.answers: dict[str, tuple[str, bytes]] = {}
        self.retried = 0
        """How many commands were resubmitted, because the client got no answer or was told to retry."""
        self.replayed = 0
        self.longest_gap_s = 0.0
        """The longest time between two consecutive responses, from any resource."""
        self.gaps_s: dict[str, float] = {}
        """The longest gap between two responses, by resource."""
        self._heard_of: dict[str, float] = {}
        self._client = client
        self._rate = rate
        self._window = window
        self._heard = 0.0

    async def run(self, commands: Sequence[Command], tell: Callable[[int], None] = lambda done: None) -> None:
        """Submit the commands, then resubmit those whose outcome is unknown, for at most ``PASSES_MAX`` rounds."""
        self._heard = time.monotonic()
        left = list(commands)
        for number in range(PASSES_MAX):
            if number:
                self.retried += len(left)
            await self._submit(left, tell, paced=not number)
            left = [command for command in left if command.operation_id not in self.answers]
            if not left:
                return

    async def repeat(self, commands: Sequence[Command]) -> list[str]:
        """Resubmit finished commands. Returns a message for each that is not answered with its original outcome."""
        problems = []
        async for command, answer in self._client.submit_many(commands, window=self._window):
            before = self.answers.get(command.operation_id)
            if not isinstance(answer, Answer) or not answer.replayed or (answer.state, answer.result) != before:
                problems.append(
                    f"{command.operation_id} was answered {before} first, and {answer} when it was repeated"
                )
            else:
                self.replayed += 1
        return problems

    async def _submit(self, commands: Sequence[Command], tell: Callable[[int], None], *, paced: bool) -> None:
        source = self._paced(commands) if paced and self._rate else commands
        async for command, answer in self._client.submit_many(source, window=self._window):
            now = time.monotonic()
            gap_s, self._heard = now - self._heard, now
            self.longest_gap_s = max(self.longest_gap_s, gap_s)
            name = command.resource
            self.gaps_s[name] = max(self.gaps_s.get(name, 0.0), now - self._heard_of.get(name, now))
            self._heard_of[name] = now
            if isinstance(answer, Answer):
                self.answers[command.operation_id] = (answer.state, answer.result)
            tell(len(self.answers))

    async def _paced(self, commands: Sequence[Command]) -> AsyncIterator[Command]:
        """Yield commands at the configured rate, catching up by at most one second after a stall."""
        due = time.monotonic()
        for command in commands:
            due = max(due + 1 / self._rate, time.monotonic() - 1.0)
            ahead_s = due - time.monotonic()
            if ahead_s > 0.01:  # Shorter sleeps would be inaccurate.
                await asyncio.sleep(ahead_s)
            yield command
