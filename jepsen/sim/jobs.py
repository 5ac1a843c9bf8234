"""Client requests and their answers, as recorded in a history."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, NamedTuple

from ...raft.core.errors import FencepostError
from ...raft.ports import Answer, Wait


class Kind(StrEnum):
    SUBMIT = "submit"
    """A command of the outbox."""
    PROPOSE = "propose"
    """An entry of the embedder's own machine: of the registers, as a rule."""
    READ = "read"
    """A read of a register or a list."""
    CALL = "call"
    """Any other question."""


class Fate(StrEnum):
    """What a client knows of a thing in the end."""

    OPEN = "open"
    DONE = "done"
    """The answer says how it stands."""
    REFUSED = "refused"
    """Certainly not executed, and it never will be."""
    UNKNOWN = "unknown"
    """It may have been executed; nobody will know better by asking again."""


class Reply(NamedTuple):
    """What a node says to a question."""

    request_id: int
    body: Any
    error: FencepostError | None


@dataclass(slots=True, eq=False)
class Invocation:
    """One request to one process. Times are nanoseconds of the world."""

    job: Job
    request_id: int
    node: str
    boot: int
    """0 if there was no process and the connection was refused."""
    sent_ns: int
    answered_ns: int = 0
    """When it was answered or given up; 0: neither yet."""
    answer: Answer | Reply | None = None

    def __repr__(self) -> str:
        return f"<request {self.request_id} of {self.job.name} to {self.node}/{self.boot}: {self.answer}>"


@dataclass(slots=True, eq=False)
class Job:
    """One client operation, with all its retries."""

    client: str
    kind: Kind
    name: str
    """The operation id of a command, or else a name that is unique in the history."""
    data: bytes = b""
    """The log entry."""
    resource: str = ""
    lane: str = ""
    payload: bytes = b""
    wait: Wait = Wait.COMMITTED
    method: str = ""
    parameters: dict[str, Any] = field(default_factory=dict)
    tries: list[Invocation] = field(default_factory=list)
    begun_ns: int = 0
    ended_ns: int = 0
    """0: it has not ended."""
    fate: Fate = Fate.OPEN
    final: Answer | Reply | None = None
    """The answer that ended it."""
    then: Callable[[], None] | None = None
    """Called once, when it has ended."""

    @property
    def done(self) -> bool:
        return self.fate is Fate.DONE

    @property
    def value(self) -> Any:
        """What a read found, or what the machine answered to a proposal; None where there is none."""
        final = self.final
        if isinstance(final, Reply):
            return final.body.get("value") if self.kind is Kind.READ and isinstance(final.body, dict) else final.body
        if self.kind is Kind.PROPOSE and final is not None and final.result:
            return json.loads(final.result)
        return None

    def __repr__(self) -> str:
        return f"<{self.kind} {self.name} of {self.client}: {self.fate}, {len(self.tries)} tries, {self.final}>"
