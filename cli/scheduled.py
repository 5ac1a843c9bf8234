"""Recognises a submitted command that is scheduled for after ``--timeout``, so that waiting for it would be in vain."""

import time

from ..base.errors import FencepostError
from ..base.values import suggested
from ..client.api import Client
from ..outbox.requests import Answer
from ..outbox.state.codec import Command
from ..outbox.state.record import AT_REST
from .output import Renderer, Unfinished


class NotDue(Unfinished):
    """The caller has asked for ``--wait done``, so exit code 0 would tell it that the command has run."""


async def scheduled_beyond(client: Client, command: Command, committed: Answer, timeout_s: float) -> int:
    """The command's not-before time, if that is more than ``timeout_s`` from now. Otherwise 0."""
    if committed.state in AT_REST:
        return 0
    limit_ns = time.time_ns() + timeout_s * 1e9
    not_before_ns = command.not_before_ns
    if committed.replayed:  # The times of the first submission apply.
        try:
            found = await client.get(command.operation_id, timeout_s=timeout_s)
        except FencepostError:
            return 0  # The caller goes on to wait for the outcome, and reports any lasting failure.
        if found.state in AT_REST:  # The first answer may have come from a node that is behind.
            return 0
        not_before_ns = found.not_before_ns or 0
    return not_before_ns if not_before_ns > limit_ns else 0


def schedule_text(operation_id: str, not_before_ns: int) -> str:
    return f"{operation_id} is committed, and scheduled for {Renderer(time_style='iso').time(not_before_ns)}"


def not_due(operation_id: str, not_before_ns: int) -> NotDue:
    return NotDue(
        f"{schedule_text(operation_id, not_before_ns)}, so --wait done cannot see it end within --timeout",
        next_step=f"give --wait committed or a longer --timeout, or see:  {suggested('command show', operation_id)}",
    )
