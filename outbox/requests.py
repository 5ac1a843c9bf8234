"""The requests that clients send to a node, its answers, and the protocols that carry them."""

from enum import IntEnum
from typing import Any, Literal, NamedTuple, Protocol

from ..base.errors import FencepostError
from ..base.values import json_or_text
from .state.command_state import CommandState
from .status import Cause


class Wait(IntEnum):
    """How long a submission waits for its answer."""

    ACCEPTED = 0
    """The leader has appended the command to its log. The entry may still be lost."""
    COMMITTED = 1
    """The command is committed and will be executed."""
    DONE = 2
    """The command was executed and its outcome is committed."""


DONE_WITH_NOTICE = 3
"""A ``wait`` like :attr:`Wait.DONE`. If the answer is not due at the commit, the node then sends a notice first."""
COMMIT_NOTICE = 4
"""The ``status`` of that notice. It says that the command is committed, and that the answer is still to come."""


class SubmitRequest(NamedTuple):
    """``data`` is an encoded outbox submission (``outbox.state.codec``); the same bytes go into the log."""

    request_id: int
    wait: int
    data: bytes


class ProposeRequest(NamedTuple):
    """``data`` is an opaque entry for the application's state machine."""

    request_id: int
    data: bytes


class AnswerStatus(IntEnum):
    """The outcome of a request (docs/lifecycle.md)."""

    DONE = 0
    REFUSED = 1
    RETRY = 2
    UNKNOWN = 3


class _AnswerFields(NamedTuple):
    request_id: int
    status: int
    index: int  # type: ignore[assignment]  # shadows tuple.index, which is unused
    term: int
    replayed: bool
    state: str
    result: bytes
    code: str
    """An error code. With the status DONE, it is set only if the command is FAILED or DEAD."""
    detail: str
    """For NOT_LEADER, the leader's client address if known. Otherwise an error message."""


class Answer(_AnswerFields):
    """The answer to one submit or propose request. Empty strings and zeros where not applicable.

    ``replayed`` means that the id was known already, perhaps only from this call's own try whose answer was lost. For
    a command that did not succeed, ``code`` is an error code and ``detail`` says why. ``index`` and ``term`` name its
    log entry.
    """

    __slots__ = ()

    @property
    def state(self) -> CommandState | Literal["accepted", ""]:
        """The command's state when it was answered: "accepted" if it is not committed yet, and "" for a proposal."""
        state: Any = self[5]  # The tuple keeps the string that was sent.
        return _COMMAND_STATES.get(state, state)

    @property
    def value(self) -> Any:
        """``result`` decoded: its JSON value, or its text if it is not JSON, or None if it is empty."""
        return json_or_text(self.result)

    @property
    def _was_known_to_resource(self) -> bool:
        """Whether the success is that of an earlier use of the id. No other success has a detail."""
        return not self.code and bool(self.detail)


_COMMAND_STATES = {state.value: state for state in CommandState}


class Connection(Protocol):
    """One client's connection, as the node sees it. Answers to a closed connection are dropped."""

    def answer(self, answers: list[Answer]) -> None: ...

    def reply(self, request_id: int, body: Any) -> None: ...

    def reply_error(self, request_id: int, error: FencepostError) -> None: ...


Key = tuple[Connection, int, int]
"""A request's connection, id and :class:`Wait`."""


class WritePolicy(Protocol):
    """What decides, beside the backlog's limits, whether a write may go into the log."""

    def halt(self) -> Cause | None:
        """Why this log may be given up for another one, which would lose the writes that it acknowledges now."""

    def may_halt(self) -> bool:
        """Whether that is not known yet. Clients then try again, as they do during an election."""


class RequestHandler(Protocol):
    """The client listener's callbacks, called on the node's loop once per frame."""

    def submit(self, connection: Connection, requests: list[SubmitRequest]) -> None: ...

    def propose(self, connection: Connection, requests: list[ProposeRequest]) -> None: ...

    def call(self, connection: Connection, request_id: int, method: str, parameters: dict[str, Any]) -> None: ...

    def closed(self, connection: Connection) -> None: ...
