"""The commands with which the simulated state machine enqueues, and the resource that gives it their endings."""

from collections.abc import Iterable, Sequence
from datetime import timedelta

import msgspec

from ...base.errors import ProposalRejected
from ...base.token import FencingToken
from ...machines.applying.endings import MachineResource
from ...machines.protocols import ApplyContext
from ...outbox.resource import Attempt, AttemptOutcome
from ...outbox.state.on_end import MACHINE
from ...sources.enqueue import enqueue, enqueue_cancel
from .resource import ResourceSpec

PAY = "pay"
"""The effect whose endings go to the machine."""


class Step(msgspec.Struct, frozen=True, omit_defaults=True):
    """One call of ``enqueue`` or ``enqueue_cancel``. A command without an ``id`` gets the default one."""

    id: str = ""
    resource: str = ""
    effect: str = PAY
    lane: str = ""
    amount: int = 0
    delay_ms: int = 0
    cancels: bool = False


class Change(msgspec.Struct, frozen=True, omit_defaults=True):
    """A command of the machine. For an ending, ``name`` and ``ending`` are the id and the payload of its follow-up."""

    name: str
    steps: list[Step]
    rolls_back: bool = False
    ending: str = ""

    @property
    def text(self) -> str:
        return msgspec.json.encode(self).decode()


def change_in(command: str) -> Change | None:
    return msgspec.json.decode(command, type=Change) if command.startswith('{"name":') else None


def endings_in(commands: Iterable[tuple[int, str]]) -> list[str]:
    """The ids of the follow-ups among the commands that a machine has applied."""
    return [change.name for _, text in commands if (change := change_in(text)) and change.ending]


def enqueue_steps(context: ApplyContext, command: str) -> None:
    if (change := change_in(command)) is None:
        return
    for step in change.steps:
        if step.cancels:
            enqueue_cancel(context, step.id)
        else:
            payload, delay = {"amount": step.amount}, timedelta(milliseconds=step.delay_ms) or None
            enqueue(context, step.resource, step.effect, payload, id=step.id or None, lane=step.lane, not_before=delay)
    if change.rolls_back:
        raise ProposalRejected("rolled back")


class SimMachineResource(MachineResource):
    """The real resource. Each command also names its follow-up, so that a repeat shows in the machine's state."""

    def __init__(self, cluster_id: str) -> None:
        super().__init__({PAY: bytes.decode}, cluster_id)
        self.spec = ResourceSpec(MACHINE, (PAY,), concurrency=self.concurrency)
        self.under_way = 0

    async def execute(self, token: FencingToken, holder: str, attempts: Sequence[Attempt]) -> list[AttemptOutcome]:
        self.under_way += 1
        try:
            return await super().execute(token, holder, attempts)
        finally:
            self.under_way -= 1

    def _command_for(self, attempt: Attempt) -> bytes | AttemptOutcome:
        ending = msgspec.json.decode(attempt.payload)
        refunds = [Step(resource=ending["resource"], effect="refund")] if ending["state"] in ("failed", "dead") else []
        change = Change(attempt.operation_id, refunds, ending=attempt.payload.decode())
        return super()._command_for(attempt._replace(payload=change.text.encode()))
