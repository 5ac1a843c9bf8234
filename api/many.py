"""Admin methods with which an operator acts on many commands in one request."""

from collections.abc import Iterable
from typing import Annotated, Any

from msgspec import Meta, Struct, field

from ..base.errors import FencepostError
from ..base.principal import READ, SUBMIT, Principal
from ..base.replies import Int64
from ..raft.reports import Consistency
from .commands import (
    CancelCommand,
    CommandRequest,
    Decision,
    DiscardCommand,
    RedriveCommand,
    ResolveCommand,
    RetryCommand,
)
from .method import Empty, Query, QueryReply, Timed, View, change, method

IDS_MAX = 512
RANGES_MAX = 100_000
SELECTIONS_MAX = 64
"""How many cancellations that ``command.begin_cancel`` has begun may be unfinished at the same time."""


class Undecided(Struct):
    """The error for one of the commands in a request about many."""

    id: str
    code: str
    message: str
    outcome: str
    next: str

    @classmethod
    def of(cls, operation_id: str, error: FencepostError) -> Undecided:
        return cls(operation_id, error.code, error.message, error.outcome, error.next_step)


class Decisions(Struct):
    """The answers to a request about many commands. Nothing was done for an id that is in neither list: send it again.

    Each reply answers at least one id.
    """

    decisions: list[Decision]
    errors: list[Undecided]


class ManyRequest(Timed[Decisions]):
    ids: Annotated[list[str], Meta(min_length=1, max_length=IDS_MAX)]
    note: str = ""

    def single(self, operation_id: str) -> CommandRequest:
        """The same request about one command."""
        raise NotImplementedError


@change("command.cancel_many", idempotent=True, while_halted=True)
class CancelMany(ManyRequest):
    """`command.cancel` for each id, except that the rows of sources are not searched.

    Call `command.begin_cancel` first. Otherwise cancelling the first command of a lane can let the next one start.
    """

    def single(self, operation_id: str) -> CancelCommand:
        return CancelCommand(operation_id, self.note)


@change("command.retry_many", idempotent=True)
class RetryMany(ManyRequest):
    """`command.retry` for each id."""

    def single(self, operation_id: str) -> RetryCommand:
        return RetryCommand(operation_id, self.note)


@change("command.redrive_many", idempotent=False)
class RedriveMany(ManyRequest):
    """`command.redrive` with `unless_cancelled` for each id, in this order, up to the first one that is refused."""

    not_applied: bool = False

    def single(self, operation_id: str) -> RedriveCommand:
        return RedriveCommand(operation_id, self.note, self.not_applied, unless_cancelled=True)


@change("command.discard_many", idempotent=False)
class DiscardMany(ManyRequest):
    """`command.discard` for each id."""

    def single(self, operation_id: str) -> DiscardCommand:
        return DiscardCommand(operation_id, self.note)


@change("command.resolve_many", idempotent=False)
class ResolveMany(ManyRequest, kw_only=True):
    """`command.resolve` for each id."""

    finding: str = field(name="as")
    result: Any = b""

    def single(self, operation_id: str) -> ResolveCommand:
        return ResolveCommand(operation_id, self.note, finding=self.finding, result=self.result)


@change("command.begin_cancel", idempotent=True, while_halted=True)
class BeginCancelling(Timed[Empty]):
    """Stop a selection of commands at once: none of them starts after the reply, under any leader.

    `bounds` selects ranges of log indexes, as `[start, end, start, end, ...]` in ascending order; each end is
    exclusive. Read `incarnation` from `status` before you list the commands, because a restored cluster uses indexes
    again. To get each command's outcome, then call `command.cancel_many` with the ids in log order. If you do not, the
    leader cancels the commands itself.
    """

    incarnation: int
    bounds: Annotated[list[Int64], Meta(min_length=2, max_length=2 * RANGES_MAX)]
    note: str = ""


class Cancellations(QueryReply):
    """`commands` has pairs of an id and whether the request was for a selection. `position` is the next `after`."""

    commands: list[tuple[str, bool]]
    position: tuple[int, int]


@method("command.cancellations", READ, Consistency.LEASE)
class GetCancellations(Query[Cancellations]):
    """The commands of an effect that this leader was lately asked to cancel, even if that came too late.

    Without `after`, the reply only has the position. A caller that may submit to the resource needs no other right.
    """

    resource: str
    effect: str
    after: tuple[int, int] | None = None

    def view_for(self, principal: Principal) -> View | None:
        return dict if principal.may(SUBMIT, self.resource) else None


def bounds_of(indexes: Iterable[int]) -> list[int]:
    """The ``bounds`` of :class:`BeginCancelling` that select exactly these log indexes."""
    bounds: list[int] = []
    for index in sorted(set(indexes)):
        if bounds and bounds[-1] == index:
            bounds[-1] += 1
        else:
            bounds += index, index + 1
    return bounds
