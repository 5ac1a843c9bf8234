"""What the report says about one run, besides its result."""

from typing import NamedTuple

from ....base.token import FencingToken
from ....outbox.resource import Guarantee
from ...proof.run import Result, Run
from ...sim.resource import OutsideResource
from ...sim.users.jobs import Kind


class Measured(NamedTuple):
    result: Result
    zombie: bool
    membership_partition: bool
    histories: int
    """How many histories the final scan has checked; 0 if the run failed."""
    operations: int
    alive_ns: int
    """Time from healing to full recovery."""


def measure(result: Result, run: Run) -> Measured:
    """Read the figures from a run that has ended."""
    resources, histories, operations = run.world.resources.values(), 0, 0
    if result.failure is None:
        jobs = run.stage.properties.jobs
        keys = {job.parameters.get("key") for job in jobs if job.kind is Kind.READ}
        fenced = [each for each in resources if each.spec.guarantee is Guarantee.FENCED]
        histories = len(keys) + 1 + len(fenced)
        operations = len(jobs) + sum(len(resource.calls) for resource in fenced)
    zombie = any(map(_had_zombie, resources))
    return Measured(result, zombie, run.stage.tally.membership_partition, histories, operations, run.liveness.alive_ns)


def _had_zombie(resource: OutsideResource) -> bool:
    """Whether a deposed leader's call reached the resource after its successor's claim."""
    claimed = FencingToken(0, 0)
    for call in resource.calls:
        if not call.read_only and call.token < claimed:
            return True
        if call.kind == "claim" and call.decision == "accepted":
            claimed = call.token
    return False
