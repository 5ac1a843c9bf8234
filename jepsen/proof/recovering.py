"""What the operator does after the loss of a cluster, as docs/backup.md tells a real one.

The lost log is gone, so nothing here may read it, nor the checker's record of it. The operator has the monitoring's
history, the answers that clients received, the source table and the resources.
"""

from collections.abc import Iterable

from ...outbox.requests import Answer
from ...outbox.resource import Guarantee
from ...outbox.state.codec import Command, decode_submission
from ...testing.virtual.clock import WALL_CLOCK_NS
from ..sim.users.jobs import Job, Kind
from .world_setup import KEY_MARGIN_NS
lazy from ..sim.world import World

RESUBMITTED_MAX = 20


def shown_lead_ns(world: World) -> int:
    """How far cluster time is ahead of true time, according to the nodes that would answer now."""
    shown = [
        each.loop.cluster_time_ns() if each.leads else each.raft.log.last_time_ns for each in world.up() if each.running
    ]
    return max(shown, default=0) - WALL_CLOCK_NS - world.now_ns


def set_clocks(world: World, lead_ns: int) -> None:
    """Set forward the clocks that are behind the time that the old cluster would have by now."""
    for host in world.hosts.values():
        if host.skew_ns < lead_ns:
            host.jump(lead_ns - host.skew_ns)


def delete_executed_rows(world: World, *, restores: bool = True) -> None:
    """Without ``keep_rows``, a row that was executed but not deleted is submitted again. A fenced resource recognises
    that, and a restore finds the naked rows noted in a source with stamps. The operator waits for calls that may be on
    their way, and looks the other rows up.
    """
    database = world.database
    if database is None or database.keep_ns:
        return
    rows = [world.submitted[name] for name in database.operation_ids()]
    safe = (Guarantee.FENCED, Guarantee.NAKED) if restores and database.serial() else (Guarantee.FENCED,)
    rows = [row for row in rows if world.resources[row.resource].spec.guarantee not in safe]
    if rows:
        world.run_for(KEY_MARGIN_NS)
    for row in rows:
        if (row.resource, row.operation_id) in world.resources[row.resource].store.effects:
            database.delete(row.operation_id)


def to_resubmit(world: World, jobs: Iterable[Job], kept_index: int) -> list[Command]:
    """The commands that clients were told have an index beyond the backup. Only those for fenced resources can be
    resubmitted blindly.
    """
    commands = {
        job.name: decode_submission(job.data)
        for job in jobs
        if job.kind is Kind.SUBMIT and isinstance(job.final, Answer) and job.final.index > kept_index
    }
    return [
        each
        for each in commands.values()
        if world.resources[each.resource].spec.guarantee is Guarantee.FENCED
        and not (each.not_before_ns or each.deadline_ns or each.operation_id in world.submitted)
    ][:RESUBMITTED_MAX]
