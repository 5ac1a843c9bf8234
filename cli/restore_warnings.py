"""What an operator must know before a cluster continues from an old state, after a restore or forced recovery."""

import time
from pathlib import Path
from typing import NamedTuple

from ..base.levels import STABLE_IDS_LEVEL, VERDICTS_LEVEL
from ..outbox.state.machine import OutboxMachine
from ..outbox.state.on_end import MACHINE, is_timer

_TREATMENT = {
    "fenced": "they are sent again, and the resource skips those that it has applied",
    "keyed": "they are sent again within the resource's horizon, and go in doubt beyond it",
    "naked": "they go in doubt: check each at the resource, then use  fencepost command resolve",
    "": "they are treated according to the resource's guarantee",
}


def start_alone(directory: Path) -> str:
    """The next step for a cluster of one. Its data does not show whether ``Node.single`` or a server runs it."""
    return f"Start your application or node as usual, with {directory} as its data directory."


class RestoreWarnings(NamedTuple):
    uncertain: dict[str, int]
    """By resource: how many unfinished commands the old cluster may have executed."""
    lines: list[str]


def restore_warnings(machine: OutboxMachine) -> RestoreWarnings:
    now_ns = max(time.time_ns(), machine.cluster_time_ns)
    uncertain, lines = {}, []
    for resource, pending in sorted(machine.pending.items()):
        # A timer's effect is in the machine, which goes back with the log.
        outside = (each for each in pending.values() if not is_timer(resource, each.effect))
        due = [each for each in outside if each.not_before_ns <= now_ns]
        if due:
            uncertain[resource] = len(due)
            active = machine.tokens.get(resource)
            lines.append(
                f"unfinished commands of {resource} that may have been executed since: {len(due):,}; "
                + _TREATMENT[active.guarantee if active else ""]
            )
    if unplaced := sum(count for count, _ in machine.unplaced.commands.values()):
        lines.append(f"further commands of the state machine that may have been executed since: {unplaced:,}")
    if dead := sum(map(len, machine.dead.values())):
        lines.append(f"dead letters that may have been redriven since: {dead:,}; check them before you redrive")
    if failed := sum(map(len, machine.failed_follow_ups.values())):
        lines.append(f"failed follow-ups that may have been redriven since: {failed:,}; check them before you redrive")
    if any(machine.pending.values()):
        lines.append("later cancellations are lost unless a source has kept them, so cancel those commands again")
    if machine.on_end and machine.level < STABLE_IDS_LEVEL:
        lines.append("a command that has ended since ends again, and its follow-up is executed again under a new id")
    # From this level on, such a default id is derived from the ended command, so its resource recognises the repeat.
    if machine.level < VERDICTS_LEVEL and any(each.resource == MACHINE for each in machine.on_end.values()):
        lines.append("what the state machine enqueues for such an ending is executed again too, if it has a default id")
    if any(each.guarantee == "naked" for each in machine.tokens.values()):
        lines.append(
            "a naked resource executes a later command again if you resubmit it; check the resource first, "
            "also for that command's follow-ups"
        )
    lines.append(
        "a row that was replaced since (submit --replace) can run again under its first id, unless its resource is "
        "fenced in SQLite or PostgreSQL; cancel such commands, and repeat their files only with --replace"
    )
    lines.append(
        "leases granted since are unknown: a holder stops once it reaches the new cluster; "
        "stop the holders that cannot, or wait for their TTL, before the release"
    )
    return RestoreWarnings(uncertain, lines)
