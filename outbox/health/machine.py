"""The findings about the application's machine, from what the log records of it."""

from collections.abc import Iterator
from functools import partial

from ...base.redaction import class_in
from ..status import Finding, Severity
from .facts import Facts
from .node_facts import Overruled

_DISMISS = "fencepost machine dismiss"
AFTER_FAILED_MIGRATION = (
    f"release a corrected migration; or correct the data with proposals, or roll the release back, and run:  {_DISMISS}"
)
EXPLAIN_REPLAY = "fencepost explain STATE_DIVERGED"
AFTER_CHANGED_RESULT = (
    f"start the release that gave the first results ({EXPLAIN_REPLAY}); or if a voter still has them, copy its state "
    f"with fencepost machine keep NODE; or else accept the new ones:  {_DISMISS}"
)


def after_overruled(overruled: Overruled) -> str:
    if overruled.is_apart:
        cure = "give all nodes one program with a deterministic apply"
        return f"{cure}; then choose a state with fencepost machine keep NODE, and run:  {_DISMISS}"
    return f"check that the cluster's rows are right, and correct them with proposals; then:  {_DISMISS}"


def after_split(*, on_leader: bool) -> str:
    cure = 'give the SqliteMachine apply_on="leader", or make apply deterministic'
    if on_leader:
        cure = "keep the functions of on_connect deterministic, and let nothing else write to the databases"
    return f"{cure}; then choose a state:  fencepost machine keep NODE --dry-run"


def of_machine(facts: Facts) -> Iterator[Finding]:
    """None of them stops work, so each fails only the strict check."""
    record, found = facts.machine, partial(Finding, "cluster", facts.cluster_id, Severity.ATTENTION)
    if record.abandoned:
        last, count = record.abandoned[-1], record.abandoned_count
        how_many = "a proposal was" if count == 1 else f"{count:,} proposals were"
        message = f"{how_many} abandoned, because apply raised; at entry {last.index}, {class_in(last.error)}"
        yield found("abandoned", message, f"correct the program, then:  {_DISMISS}")
    if (failed := record.failed_migration) and failed.version > facts.machine_version:
        why = class_in(failed.error) or "it is listed in skip_entries"
        message = f"the migration to version {failed.version} failed, and changed nothing: {why}"
        yield found("migration-failed", message, AFTER_FAILED_MIGRATION)
    if record.split:
        message = f"the replicas differ, and each goes on with its own state: {record.split}"
        yield found("split", message, after_split(on_leader=record.on_leader))
    if facts.unmet_switch is not None:
        why, remedy = facts.unmet_switch
        yield found("switch-waits", f'all members ask for apply_on="leader", but each still runs apply: {why}', remedy)


def remedy_for_stall(facts: Facts) -> str:
    """A stalled member usually gets a copy of the state by itself. That needs a voter that has one."""
    if any(each.changed_result for each in facts.nodes):
        return AFTER_CHANGED_RESULT
    if (stranded := facts.stranded) is None:
        return "fencepost status"
    way_out = "put the machine's current files back, or restore a backup"
    if stranded.failing:
        way_out = "correct the program"
    elif stranded.differing:
        way_out = f"choose among {', '.join(stranded.differing)} with:  fencepost machine keep NODE"
    elif (admitted := facts.machine.admitted) and admitted.library:  # A restore would lose work needlessly.
        way_out += "; but if you have edited the databases by hand, delete their -sums files and restart the nodes"
    start = f"start {', '.join(stranded.absent)}; if that is impossible, " if stranded.absent else ""
    return f"no connected voter has a state to copy, so {start}{way_out}"
