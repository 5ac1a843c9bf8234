"""Admin methods that list, repair and accept what was lost when the log or a database went back in time."""

from typing import Any, Literal

from msgspec import UNSET, Struct, UnsetType

from ..base.principal import READ, Principal
from ..base.replies import Int64
from ..outbox.state.command_state import CommandState
from ..raft.reports import Consistency
from .method import Empty, Query, QueryReply, Timed, change, method

LISTED_MAX = 1000
"""The most commands that one reply lists."""


class LostCommand(Struct):
    """A command whose `row` or `cancellation` the source `name` has lost, or whose `effect` the resource `name` has.

    The follow-up of a command whose row is lost is listed like that command, which `follows` names. `held` says that
    the command is unfinished and waits for an operator. `row_lost` also appears with a lost effect, which is then not
    executed again unless it is named. `may_have_been_applied` says that an attempt has no known outcome, so that
    even a `committed` command may have taken effect. With `cancel_asked`, a lost effect is executed again only if it
    is named, too. The fields from `payload` on are present if `details` were asked for, and are as in `command.get`.
    """

    id: str
    lost: str
    name: str
    resource: str
    effect: str
    lane: str
    state: CommandState
    follows: str | None
    row_lost: bool
    held: bool
    accepted: bool
    may_have_been_applied: bool
    cancel_asked: bool = False
    payload: str | UnsetType = UNSET
    result: Any = UNSET
    submitted_ns: Int64 | UnsetType = UNSET
    finished_ns: Int64 | UnsetType | None = UNSET


class LossPage(QueryReply):
    """One page, which may be short or empty even if more follow. `next_after` is 0 on the last page."""

    commands: list[LostCommand]
    next_after: Int64


@method("cluster.losses", READ, Consistency.LINEARIZABLE)
class ListLosses(Query[LossPage], kw_only=True):
    """List what the source or resource `name` has lost, or what all have.

    `accepted` adds the losses that are accepted, and those whose commands are being executed again. `details` adds
    each command's payload, result and times. The list has what is recorded, so call `cluster.check_losses` first.
    """

    name: str = ""
    lost: Literal["", "row", "cancellation", "effect"] = ""
    accepted: bool = False
    limit: int = 100
    after: int = 0
    details: bool = False


@method("cluster.check_losses", READ, while_held=False)
class CheckLosses(Timed[Empty]):
    """Look for losses in the source or resource `name`, or in all of them. Only reads after this request count.

    The answer is `BUSY` if a database fails, or is not read within `timeout_s`. The leader then goes on reading, so a
    repeated request does not start from the beginning.
    """

    name: str = ""


class DisagreementStatus(Struct):
    """What the log or its `subject`, a source or a resource, has forgotten, and whether the cluster `halts` for it."""

    subject: str
    name: str
    message: str
    remedy: str
    halts: bool


class Accepted(Struct):
    """`forgotten` lists the sources that are no longer defined, and no longer missed.

    `unfinished` counts the held commands that now run or are cancelled, and `commands` has the first 1,000 of their
    ids. `too_late` lists those of `commands` that may have been applied before they could be cancelled.
    `takes_new_rows` lists the sources whose new rows now run although they have the ids of lost ones.
    """

    accepted: list[DisagreementStatus]
    forgotten: list[str]
    unfinished: int = 0
    commands: list[str] = []
    too_late: list[str] = []
    takes_new_rows: list[str] = []


@change("cluster.accept", idempotent=True, while_halted=True, while_held=False)
class AcceptLoss(Timed[Accepted]):
    """End the log's disagreements with the source or resource `name`, or with all. What was lost stays lost.

    Unfinished commands whose rows are lost run, or with `cancel` are cancelled without follow-ups. With
    `take_new_rows`, a new row with the id of a lost one runs under that id and a suffix such as `~reused-2`.
    With `apart`, the call accepts only that the resource `name` is on another server than its sources now.
    """

    name: str = ""
    note: str = ""
    by: str = ""
    cancel: bool = False
    take_new_rows: bool = False
    apart: bool = False

    def sent_by(self, principal: Principal) -> None:
        self.by = str(principal)


class Redone(Struct):
    """`redone` counts the commands that are executed again, and `commands` has the first 1,000 of their ids.

    `skipped` counts those that were left out because their rows are lost too, because they were to be cancelled, or
    because they report an ending of which their target gets a newer one. `behind_scheduled` lists the redone commands
    that wait for a scheduled command of their lane. A lost effect that the rebuild of a delivery replaces is accepted.
    """

    redone: int
    commands: list[str]
    skipped: int
    behind_scheduled: list[str] = []


@change("cluster.redo", idempotent=True, while_held=False)
class RedoEffects(Timed[Redone]):
    """Execute the commands again whose effects `resource` has lost: those in `ids`, or all that are still wanted.

    Without `ids`, the answer is `BUSY` as for `cluster.check_losses`. A skipped command is executed later if a redone
    handler enqueues its row again.
    """

    resource: str
    ids: tuple[str, ...] = ()
    note: str = ""
    by: str = ""

    def sent_by(self, principal: Principal) -> None:
        self.by = str(principal)
