"""Client requests and their answers, as recorded in a history."""

import json
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, NamedTuple

from ....base.errors import FencepostError
from ....outbox.requests import Answer, Wait


class Kind(StrEnum):
    SUBMIT = "submit"
    """An outbox command."""
    PROPOSE = "propose"
    """An entry for the application's state machine."""
    READ = "read"
    """A read of a register or a list."""
    CALL = "call"
    """Any other method call."""
    GARBAGE = "garbage"
    """A submission that is not a command, and must be refused."""


class Fate(StrEnum):
    """A job's outcome, as its client knows it."""

    OPEN = "open"
    DONE = "done"
    REFUSED = "refused"
    """The request was not executed, and never will be."""
    UNKNOWN = "unknown"
    """The request may have been executed, and a retry would not reveal whether it was."""


class Reply(NamedTuple):
    """The response to a method call."""

    request_id: int
    body: Any
    error: FencepostError | None


@dataclass(slots=True, eq=False)
class Invocation:
    """One request to one process."""

    job: Job
    request_id: int
    node: str
    boot: int
    """The boot number of the process that was asked; 0 if the node was down and refused the connection."""
    sent_ns: int
    answered_ns: int = 0
    """When the request was answered or abandoned; 0 while it is pending."""
    answer: Answer | Reply | None = None

    def __repr__(self) -> str:
        return f"<request {self.request_id} of {self.job.name} to {self.node}/{self.boot}: {self.answer}>"


@dataclass(slots=True, eq=False)
class Job:
    """One client request, with all its retries."""

    client: str
    kind: Kind
    name: str
    """The operation id of a command, or else a name that is unique in the history."""
    data: bytes = b""
    """The log entry."""
    wait: Wait = Wait.COMMITTED
    method: str = ""
    parameters: dict[str, Any] = field(default_factory=dict)
    once: bool = False
    """Whether the client gives up after its first request."""
    tries: list[Invocation] = field(default_factory=list)
    begun_ns: int = 0
    ended_ns: int = 0
    """When the job ended; 0 while it is still running."""
    fate: Fate = Fate.OPEN
    final: Answer | Reply | None = None
    """The answer that ended the job."""
    then: Callable[[], None] | None = None
    """Called once, when the job ends."""

    @property
    def done(self) -> bool:
        return self.fate is Fate.DONE

    @property
    def value(self) -> Any:
        """The result of a read, call or proposal, if any."""
        final = self.final
        if isinstance(final, Reply):
            return final.body.get("value") if self.kind is Kind.READ and isinstance(final.body, dict) else final.body
        if self.kind is Kind.PROPOSE and final is not None and final.result:
            return json.loads(final.result)
        return None

    def __repr__(self) -> str:
        return f"<{self.kind} {self.name} of {self.client}: {self.fate}, {len(self.tries)} tries, {self.final}>"
