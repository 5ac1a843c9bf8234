"""Admin methods that read commands, and that let an operator cancel, retry, redrive, discard or resolve them."""

from typing import Any, Literal, NotRequired, TypedDict

from msgspec import UNSET, Struct, UnsetType, field

from ..base.principal import READ, SUBMIT, Principal
from ..base.replies import Int64, Token
from ..outbox.state.command_state import CommandState
from ..raft.reports import Consistency, Read
from .method import Query, QueryReply, Timed, View, change, method

LIST_LIMIT_MAX = 1000


class CommandSummary(Struct, kw_only=True):
    """A command's state. `result` is its decoded JSON, or else its text. `place` is its position in its lane."""

    id: str
    resource: str
    effect: str
    lane: str | None
    state: CommandState
    index: Int64
    term: Int64
    place: Int64 | UnsetType = UNSET
    attempt: int
    failures: int
    token: Token | None
    submitted_ns: Int64
    finished_ns: Int64 | None
    result: Any
    error: str | None
    not_before_ns: Int64 | None = None
    scheduled: bool = False
    """Whether the command is unfinished and its not-before time is still ahead."""
    cancel_asked_ns: Int64 | None = None
    """When its cancellation was requested. The request stays in every state, until a redrive overrides it."""
    follows: str | None = None
    """If the command is a follow-up, the id of the command whose outcome it reports."""
    discardable: bool = False
    """Whether it is a dead letter, or a failed follow-up, which waits for an operator."""
    replaced_by: str | None = None
    """The id of the command that has replaced this one."""

    @property
    def value(self) -> Any:
        """The same as ``result``, under the name that it has in an :class:`Answer`."""
        return self.result


class BriefCommand(Struct, array_like=True, gc=False):
    """Those fields of a command that a request about many commands needs, as an array in this order."""

    id: str
    resource: str
    lane: str | None
    state: CommandState
    index: Int64
    place: Int64
    attempt: int
    not_before_ns: Int64 | None
    cancel_asked_ns: Int64 | None
    discardable: bool


class Transition(Struct):
    """One step of a command's history, and the log entry that caused it."""

    index: Int64
    time_ns: Int64
    state: str
    attempt: int
    token: Token | None
    note: str
    causes: list[str] = []
    """Facts about the step, such as `redriven` or `expired`. Programs should read these, and not the note."""


class FollowUpLink(Struct):
    """A link from a command to the follow-up that reports how the command ended.

    `ending` is the reported state of the original command, and `state` is the follow-up's own state.
    """

    id: str
    ending: CommandState
    resource: str
    effect: str
    state: CommandState


class CommandDetail(CommandSummary, kw_only=True):
    """A command with its payload, as text, and its history."""

    payload: str
    not_before_ns: Int64 | None
    deadline_ns: Int64 | None
    next_try_ns: Int64 | None
    may_have_been_applied: bool
    redrivable: bool = False
    """Whether the command can be redriven: it is dead or has failed, and may be sent again."""
    waiting_reason: str
    explanation: str = ""
    """Why the command is unfinished and when it is tried next.

    Unlike `waiting_reason`, this also covers ordinary waiting in the queue.
    """
    metadata: dict[str, str] = {}
    earliest_try_ns: Int64 | None = None
    """The earliest time of the next attempt: `next_try_ns`, or later if calls to the resource are being delayed.

    It is unset if the command waits for something other than time.
    """
    history: list[Transition]
    follow_ups: list[FollowUpLink] = []
    enqueued_by: int | None = None
    """The log index of the entry at which a state machine enqueued the command."""
    read: Read | UnsetType = UNSET


@method("command.get", READ, Consistency.LINEARIZABLE)
class GetCommand(Query[CommandDetail]):
    """Show a command with its history. A caller that may submit to the command's resource needs no other right."""

    id: str

    def view_for(self, principal: Principal) -> View | None:
        def own_command(command: dict[str, Any]) -> dict[str, Any]:
            if not principal.may(SUBMIT, command["resource"]):
                raise principal.denied(READ, self.method.name)
            return command

        return own_command if any(role.startswith(SUBMIT) for role in principal.roles) else None


class CommandPage(QueryReply):
    """One page of commands, which may be short or empty even if more follow.

    The next page starts after the log index `next_after`, which is 0 on the last page.
    """

    commands: list[CommandSummary]
    next_after: int
    brief: list[BriefCommand] | UnsetType = UNSET
    counts: dict[str, int] | UnsetType = UNSET


@method("command.list", READ, Consistency.LINEARIZABLE)
class ListCommands(Query[CommandPage], kw_only=True):
    """List commands. `search` matches a substring of the id and `error` a substring of the error, ignoring case.

    `since_ns` (inclusive) and `until_ns` (exclusive) limit the time of submission. `scheduled` selects or leaves out
    the commands that are not due yet. `prefix` matches the beginning of the id.

    With `brief`, the commands are in the reply's `brief`. With `count`, the reply has only the `counts` of the page's
    commands by state, and how many of them are `scheduled` or `replaced`. Version 0.9 ignores `count`.
    """

    state: CommandState | None = None
    states: tuple[CommandState, ...] = ()
    resource: str = ""
    effect: str = ""
    lane: str | None = None
    search: str = ""
    error: str = ""
    since_ns: int = 0
    until_ns: int | None = None
    order: Literal["oldest", "newest"] = "oldest"
    limit: int = 100
    after_index: int = 0
    scheduled: bool | None = None
    prefix: str = ""
    brief: bool = False
    count: bool = False

    @property
    def wanted_states(self) -> tuple[CommandState, ...]:
        return (self.state,) if self.state else self.states


class Decision(Struct, omit_defaults=True):
    """The result of an operator's request about a command.

    `definite` is false if a cancellation is still pending because an attempt may be running.
    """

    id: str
    did: str
    definite: bool
    state: CommandState
    attempt: int
    error: str | None
    entry_index: Int64 | None = None


class CommandDecision(TypedDict):
    """The result of cancelling, retrying, redriving, resolving or discarding a command. It is a plain dict."""

    id: str
    did: str
    """One of cancelled, requested, retried, unchanged, redriven, resolved and discarded."""
    definite: bool
    """False if a cancellation is only requested, because an attempt may be running."""
    state: str
    attempt: int
    error: str | None
    entry_index: NotRequired[int]


class CommandRequest(Timed[Decision]):
    id: str
    note: str = ""


@change("command.cancel", idempotent=True, while_halted=True)
class CancelCommand(CommandRequest):
    """Cancel a command that has not finished."""


@change("command.retry", idempotent=True)
class RetryCommand(CommandRequest):
    """Retry a command now, skipping its own backoff and its resource's.

    `did` is `unchanged` if there was no backoff to skip.
    """


@change("command.redrive", idempotent=False)
class RedriveCommand(CommandRequest):
    """Retry a dead letter or a failed command. `not_applied` asserts that no attempt took effect.

    This overrides a request to cancel the command, except with `unless_cancelled`. Set that when you redrive many.
    """

    not_applied: bool = False
    unless_cancelled: bool = False


@change("command.discard", idempotent=False)
class DiscardCommand(CommandRequest):
    """Discard a dead letter, or a failed follow-up, permanently."""


class Dismissal(Struct):
    """`dismissed` is false if there was no finding to dismiss for this command."""

    id: str
    dismissed: bool


@change("command.dismiss", idempotent=True)
class DismissContradiction(Timed[Dismissal]):
    """Dismiss the finding that a command took effect although it had ended as dead, failed or cancelled."""

    id: str
    note: str = ""


@change("command.resolve", idempotent=False)
class ResolveCommand(CommandRequest, kw_only=True):
    """Record a command in doubt as `done` or `failed`. A note is required. `result` is JSON, as text or bytes."""

    finding: str = field(name="as")
    result: Any = b""
