"""The admin method that says what submitting some commands would do."""

from typing import Literal

from msgspec import Struct

from ..base.principal import READ, SUBMIT, Principal
from ..outbox.state.command_state import CommandState
from ..raft.reports import Consistency
from .method import Query, QueryReply, View, method
from .resources import Candidate

CHECKED_MIN = 64
"""So many commands of a request are always answered. Further ones are only while the node need not read its disk."""

Replaceable = Literal["failed", "cancelled"]


class Forecast(Struct, omit_defaults=True):
    """What submitting one command would do.

    If `code` is set, the submission would be refused, and `error` says why. If `state` is set, it would be a replay of
    a command in that state, and `error` is that command's error. Otherwise it would create a command, which replaces
    the command `replaces` if that field is set. `id` is the candidate's id, or the id of its replacement.
    """

    id: str
    code: str = ""
    state: CommandState | None = None
    error: str = ""
    replaces: str = ""
    why_kept: str = ""
    """If the request asked to replace a failed, dead or cancelled command, and that cannot be done, this says why."""


class Forecasts(QueryReply):
    forecasts: list[Forecast]
    may_submit: bool
    """Whether the caller has the right to submit these commands."""
    takes: int = CHECKED_MIN
    """How many commands the next request should have at most."""


@method("command.check", READ, Consistency.LINEARIZABLE)
class CheckCommands(Query[Forecasts]):
    """Say what submitting each of up to 1,000 commands would do, without doing it. The reply may end after 64.

    `replace` lists the kinds of command that may be replaced. A caller that may submit to
    the resource needs no other right.
    """

    resource: str
    effect: str
    candidates: list[Candidate]
    replace: tuple[Replaceable, ...] = ()
    may_submit: bool = True
    """The node overwrites this with whether the caller has the right to submit to the resource."""

    def view_for(self, principal: Principal) -> View | None:
        return dict if principal.may(SUBMIT, self.resource) else None

    def sent_by(self, principal: Principal) -> None:
        self.may_submit = principal.may(SUBMIT, self.resource)
