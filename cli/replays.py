"""Sends commands, and distinguishes a bulk run's own resends, as after a failover, from replays of earlier runs."""

from collections.abc import Callable

from ..base.errors import OperationIdReused
from ..base.values import rounded
from ..client.api import Client, submit_replacement
from ..outbox.requests import Answer, Wait
from ..outbox.state.codec import Command, CommandWithMetadata, Replace, encode


class Replacement(CommandWithMetadata):
    """A command that may only be created in place of another one. ``entry`` is what must be sent for it."""

    entry: Replace

    @classmethod
    def of(cls, command: Command, original_id: str, *, also_if_stopped: bool) -> Replacement:
        made = tuple.__new__(cls, command)
        made.metadata, made.entry = command.metadata, Replace(encode(command), original_id, also_if_stopped)
        return made


class Sender:
    """Submits commands, and retries with rounded numbers if the cluster says that the id has another payload.

    Earlier versions rounded long decimals before storing a payload, so an exact resubmission looks like a different
    command. The log does not show whether a stored number was really rounded, so each such match prints a warning.
    """

    def __init__(self, client: Client, warn: Callable[[str], None]) -> None:
        self._client = client
        self._warn = warn
        self._warned: set[str] = set()

    async def submit(self, command: Command, *, wait: Wait, timeout_s: float | None = None) -> Answer:
        if type(command) is Replacement:
            return await submit_replacement(self._client, command, command.entry, wait, timeout_s)
        try:
            return await self._client.submit(command, wait=wait, timeout_s=timeout_s)
        except OperationIdReused:
            earlier = command._replace(payload=rounded(command.payload))
            if earlier == command:
                raise
        answer = await self._client.submit(earlier, wait=wait, timeout_s=timeout_s)
        if command.operation_id not in self._warned:  # A command may be submitted again, to wait for its outcome.
            self._warned.add(command.operation_id)
            self._warn(
                f"{command.operation_id} is stored with its long decimals rounded, as earlier versions did; "
                "this answer is for the rounded values"
            )
        return answer


class OwnRepeats:
    """Submits commands, and does not call a command replayed that the run itself has put into the log.

    If an answer is lost, the client sends the command again, and the cluster says that it knows the id. The answer also
    has the index of the command's entry. If that entry is later than all that existed when the line was first sent, it
    is taken to be the line's own. Somebody else could have sent the same command in that very time, so this is good
    enough for a summary, but not for the ``replayed`` that the client gives to programs.
    """

    def __init__(self, client: Sender, last_index: int) -> None:
        """``last_index`` is the end of the leader's log before the run, or 0 if that is not known."""
        self._client = client
        self._start_index = last_index
        """No entry after this index is from before the run. While it is 0, no such index is known."""
        self._answered_index = 0
        self._is_unsure: dict[str, bool] = {}
        """For each id in flight, whether its answer may be to a repeat."""

    def note_unsure(self, operation_id: str) -> None:
        if operation_id in self._is_unsure:
            self._is_unsure[operation_id] = True

    async def submit(self, command: Command, *, wait: Wait) -> Answer:
        if command.operation_id in self._is_unsure:  # The input repeats a line that is still in flight.
            return await self._client.submit(command, wait=wait)
        self._is_unsure[command.operation_id], earlier_index = False, self._answered_index
        try:
            answer = await self._client.submit(command, wait=wait)
        finally:
            is_unsure = self._is_unsure.pop(command.operation_id)
        self._answered_index = max(self._answered_index, answer.index)
        if not answer.replayed:
            self._start_index = self._start_index or answer.index
        elif is_unsure and self._start_index and answer.index > max(self._start_index, earlier_index):
            return answer._replace(replayed=False)
        return answer
