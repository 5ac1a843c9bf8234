"""Stands in for the cluster during ``submit --bulk --dry-run``."""

from __future__ import annotations

from ...base.errors import CommandInvalid, OperationIdReused
from ...outbox.requests import Answer, AnswerStatus, Wait
from ...outbox.state.codec import Command, digest
from .target import Target


class DryRun:
    """Answers as a cluster would that knows only the earlier lines of the input."""

    def __init__(self, target: Target, *, check_names: bool) -> None:
        self._digests: dict[str, bytes] = {}
        self._target, self._check_names = target, check_names

    async def submit(self, command: Command, *, wait: Wait) -> Answer:
        if misfit := self._target.misfit(command):
            raise CommandInvalid(misfit)
        repeated, own = command.operation_id in self._digests, digest(command)
        if self._digests.setdefault(command.operation_id, own) != own:
            raise OperationIdReused("an earlier line has the same id and another command")
        if self._check_names and self._target.unknown_name:
            raise CommandInvalid(self._target.unknown_name)
        return Answer(0, AnswerStatus.DONE, 0, 0, repeated, "succeeded", b"", "", "")
