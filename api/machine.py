"""Admin methods about the state machine of an embedding application."""

from msgspec import Struct

from ..base.principal import OPERATE, READ
from ..base.replies import Int64
from ..outbox.health.node_facts import ChangedResult, Overruled, Rewrite
from ..raft.reports import Consistency
from .method import Query, QueryReply, Timed, method
from .status import MachineVersion


class AdmittedProgram(Struct):
    """The program that all members have. With `votes`, a result waits until a majority has computed it.

    `apply_on` is `leader` if only the leader runs the program, and otherwise `all`.
    """

    version: int
    sqlite: str
    rules: int
    votes: bool
    apply_on: str = "all"


class MemberProgram(Struct):
    """A member's program, as of its latest connection. `version` is 0 if that is not known, or it has no machine.

    `difference` says why the member has given way, and `stalled` why it applies nothing or lags. `rewrite` is about the
    latest `machine.shrink`, once the member has reached it. `apply_on` is the value of that option in the member's
    program, or empty if it is not known.
    """

    node: str
    connected: bool
    version: int
    build: str
    sqlite: str
    difference: str
    stalled: str
    rewrite: Rewrite | None = None
    apply_on: str = ""


class AbandonedEntry(Struct):
    """An entry that no node applies. For a migration, `version` is the one to which it was to lead."""

    index: Int64
    error: str
    version: int = 0


class MachineFindings(Struct):
    """`abandoned` has the latest of the `abandoned_count` proposals. `split` is empty unless the replicas are split.

    `changed_results` has the members that got a different result when they applied an entry a second time. `overruled`
    has the members that gave way to a tie, a minority or an unconfirmed copy, and so may have been right. It also has a
    member whose state an operator has kept although it contradicts what callers were told.
    """

    abandoned: list[AbandonedEntry]
    abandoned_count: int
    failed_migration: AbandonedEntry | None
    split: str
    changed_results: dict[str, ChangedResult] = {}
    overruled: dict[str, Overruled] = {}


class Comparison(Struct):
    """The latest pass over all rows. It is `confirmed` once a majority has agreed on all of them."""

    began_ns: Int64
    running: bool
    confirmed: bool


class MachineStatus(QueryReply):
    """While the replicas are split, `differences` says in sentences how their states differ."""

    cluster_id: str
    admitted: AdmittedProgram | None
    versions: MachineVersion
    members: list[MemberProgram]
    findings: MachineFindings
    comparison: Comparison | None
    shrink_index: Int64 = 0
    differences: tuple[str, ...] = ()


@method("machine.status", READ, Consistency.STALE, while_cut_off=True)
class GetMachine(Query[MachineStatus]):
    """Show what the leader knows about the application's machine. Like a payload, an error can hold its data."""


@method("machine.dismiss", OPERATE, audited=True, writes=True, while_stalled=True)
class DismissFindings(Timed[MachineFindings]):
    """End the findings that the reply lists. A failed migration is tried again.

    A split is dismissed only if a majority has the same rows, and their state matches the results that callers were
    given. Otherwise the reply omits the split, and the call fails with `WRONG_STATE` if there is no other finding.
    """


class VersionAllowed(Struct):
    """The version rises from `previous_version` to `version` after the reply, unless a migration fails."""

    previous_version: int
    version: int


@method("machine.upgrade", OPERATE, audited=True, writes=True, while_stalled=True)
class UpgradeMachine(Timed[VersionAllowed]):
    """Let the machine's version rise to the one that all members have, although they set `hold_version`."""

    dry_run: bool = False


class StateKept(Struct):
    """The members in `replaced` discard their states, and take a copy of that of `node`.

    `differences` says how the states differ, and `loss` which acknowledged proposals are missing from the kept state.
    """

    node: str
    replaced: list[str]
    differences: tuple[str, ...] = ()
    loss: str = ""


@method("machine.keep", OPERATE, audited=True, writes=True, idempotent=False, while_stalled=True)
class KeepState(Timed[StateKept]):
    """Choose the state of one voter, while the replicas are split or a member has given way."""

    node: str
    dry_run: bool = False


class ShrinkRequested(Struct):
    """The members begin after the reply. `machine.status` shows how far each is."""


@method("machine.shrink", OPERATE, audited=True, writes=True, idempotent=False)
class ShrinkMachine(Timed[ShrinkRequested]):
    """Make each member write the file of its `SqliteMachine` anew. Proposals wait meanwhile."""
