"""The admin method that says what submitting some commands would do."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from ..base.principal import READ, SUBMIT, Principal
from ..outbox.state.command_state import CommandState
from ..raft.reports import Consistency
from .method import Query, QueryReply, View, method
from .resources import Candidate

CHECKED_MAX = 64
"""The most commands in one request. Looking up each may read the archive."""

Replaceable = Literal["failed", "cancelled"]


class Forecast(Struct, omit_defaults=True):
    """What submitting one command would do. `id` differs from the candidate's own if it stands for a replacement.

    With `code`, the submission would be refused. With `state`, it would be a replay of a command in that state.
    Otherwise it would create a command, in place of the one that `replaces` names, if any. `error` explains the
    refusal, or is the error of the replayed command.
    """

    id: str
    code: str = ""
    state: CommandState | None = None
    error: str = ""
    replaces: str = ""
    why_kept: str = ""
    """Why a replayed command that has not succeeded is not replaced, although that was asked for."""


class Forecasts(QueryReply):
    forecasts: list[Forecast]
    may_submit: bool
    """Whether the caller has the right to submit these commands."""


@method("command.check", READ, Consistency.LINEARIZABLE)
class CheckCommands(Query[Forecasts]):
    """Say what submitting each of at most 64 commands would do, without doing it.

    `replace` lists the kinds of command that may be replaced, which needs feature level 8. A caller that may submit to
    the resource needs no other right.
    """

    resource: str
    effect: str
    candidates: list[Candidate]
    replace: tuple[Replaceable, ...] = ()
    may_submit: bool = True
    """The node sets this."""

    def view_for(self, principal: Principal) -> View | None:
        return dict if principal.may(SUBMIT, self.resource) else None

    def sent_by(self, principal: Principal) -> None:
        self.may_submit = principal.may(SUBMIT, self.resource)
