"""The one interface between the dispatcher and the sources. An import contract enforces it."""

from collections.abc import Awaitable, Callable
from typing import Protocol

from ...base.token import FencingToken
from ..resource import Fence, Resource
from ..state.codec import TIME_NS_MAX, Outcome
from ..state.record import CommandRecord
from ..status import Cause
from .authority import Authority
from .calls.runtime import GuardedRuntime

MOMENTARY = Cause("", "")
"""Closes the gate only until a comparison has ended, and is not reported."""


class SourceGate:
    """What the dispatcher asks before it acts. The defaults are for a node that compares its log with nothing."""

    cleared_ns = TIME_NS_MAX
    """A command with a later not-before time waits, because a source may hold an unread cancellation of it."""
    late_source = ""
    """A source that has kept such commands waiting for longer than they wait by default."""
    checks_ledgers = False
    """Whether a success that is missing in a ledger proves that its effect is lost."""
    withholds = False
    """Whether :meth:`why_withheld` may give a reason for any command. :meth:`why_closed` updates both flags."""

    def why_closed(self, token: FencingToken) -> Cause | None:
        """Why the leader with this token must not use any resource, or end commands at their deadlines."""
        return None

    def why_withheld(self, command: CommandRecord) -> str:
        """Why this command must not start; empty if it may."""
        return ""

    def has_cancellation(self, operation_id: str) -> bool:
        """Whether a source will cancel the command with this id as soon as it arrives in the log."""
        return False

    def were_read_since(self, time_ns: int) -> bool:
        """Whether each source has been read, has failed or has timed out since this time. If not, request the reads."""
        return True

    def ledger_answered(self, name: str, server: str, since_ns: int) -> Cause | None:
        """Why no command may start on the server that the ledger has reached since this time; else record it."""
        return None

    def has_lost_address(self, name: str, server: str, since_ns: int) -> bool:
        """Whether the address of the resource's database has led to another server than this one since this time."""
        return False

    def unkept_from_ns(self, succeeded: bool) -> int:
        """Follow-ups of successes, or of other endings, wait from this time on: a source is about to store these."""
        return TIME_NS_MAX

    def look_up_at_claim(
        self, resource: Resource, token: FencingToken
    ) -> Callable[[], Awaitable[list[Outcome]]] | None:
        """A query to run after the term's first claim, or None. Its outcomes are recorded before the activation."""
        return None

    def prunable(self, below: int) -> int:
        """The log index below which ledgers may be pruned, if the log has forgotten the commands below ``below``."""
        return below

    def ledger_from(self, name: str) -> int | None:
        """The log index after which the resource's successes have records in its ledger; None if none has."""
        return 0

    def claim_accepted(self, name: str, has_ledger: bool) -> None:
        """A resource has accepted this leader's claim."""

    def claim_refused(
        self, name: str, fence: Fence | None, step_down: Callable[[], None], wait: Callable[[Cause], None]
    ) -> None:
        """A resource has refused this leader's claim. Calls one of the two functions, unless the cluster halts."""
        step_down()


class LedgerProgress(Protocol):
    """``LedgerCheck`` documents the methods."""

    def why_apart(self) -> Cause | None: ...

    def is_current(self, since_ns: int, first_asked_ns: int) -> bool: ...

    def is_hindered(self, since_ns: int) -> bool: ...


class Leadership(Protocol):
    """What the sources may ask of one term of leadership. ``Tenure`` documents the methods."""

    token: FencingToken
    authority: Authority
    hold: Cause | None

    def prepare_to_cancel(self, command: CommandRecord) -> None: ...

    def mark_unrecorded(self, commands: list[CommandRecord]) -> None: ...

    def earlier_incarnation_reached(self, time_ns: int) -> None: ...

    def has_come_due(self, since_ns: int) -> bool: ...

    def check_ledgers(self) -> None: ...

    def is_checking_ledger(self, resource: str) -> bool: ...

    def is_unavailable(self, resource: str) -> bool: ...

    def ledger_check(self, resource: str) -> LedgerProgress | None: ...


class Dispatching(Protocol):
    """What the sources may ask of the dispatcher at any time. ``EffectsCoordinator`` documents the methods."""

    @property
    def token(self) -> FencingToken | None: ...

    @property
    def acting(self) -> Leadership | None: ...

    @property
    def resources(self) -> dict[str, Resource]: ...

    @property
    def defined_effects(self) -> dict[str, frozenset[str]]: ...

    @property
    def runtime(self) -> GuardedRuntime: ...

    @property
    def reloads(self) -> int: ...

    def now_ns(self) -> int: ...

    def set_gate(self, gate: SourceGate) -> None: ...
