"""What the faults share in which the log or a database goes back in time.

These faults happen at the end of the fault phase, and are counted then. Each first has the cluster take one more row,
so that there is certainly something to forget.
"""

from collections.abc import Callable
from typing import Any

from ....base.units import SECOND
from ....outbox.state.codec import Command
from ...invariants import PropertyViolated
from ...sim.node import SimNode
from ...sim.table import Database
from ...sim.users.jobs import Fate, Job
from ...sim.world import World
from ..stage import Stage

PATIENCE_S = 40
WATCH_NS = 4 * SECOND


def within(world: World, holds: Callable[[], object], seconds: int = PATIENCE_S) -> bool:
    for _ in range(4 * seconds):
        if holds():
            return True
        world.run_for(SECOND // 4)
    return False


def require(holds: object, otherwise: str) -> None:
    if not holds:
        raise PropertyViolated("forgetting is noticed", otherwise)


def heal(stage: Stage, database: Database) -> SimNode | None:
    """Returns the leader, unless there is none."""
    world = stage.world
    stage.heal()
    database.failing = 0
    if database.has_unnamed_rows:
        database.delete_refused()  # This is the last step of the remedy for an earlier restore.
    if not within(world, lambda: (node := world.leader()) and node.active):
        return None
    return world.leader()


def insert(stage: Stage, name: str, lane: str = "", due_ns: int = 0, which: int = 0) -> None:
    """Insert a row for the resource with the number ``which``. A recurring id gets the command that it had before."""
    assert stage.world.database is not None
    command = Command(name, stage.resource(which).name, "credit", lane, b"{}", due_ns)
    stage.world.database.insert(stage.world.submitted.setdefault(name, command))


def is_taken(world: World, database: Database, name: str) -> bool:
    return within(world, lambda: name not in database.operation_ids(), seconds=5)


def restart(world: World) -> None:
    for node in world.up():
        world.kill(node.name)
        world.start(node.name)


def ask(stage: Stage, method: str, **parameters: Any) -> Job:
    """Send an operator's request, and repeat it until it is done or refused."""
    for _ in range(PATIENCE_S):
        job = stage.other_client().call(method, **parameters)
        require(within(stage.world, lambda job=job: job.ended_ns), f"{job} gets no answer")  # type: ignore[misc]  # The default binds the job.
        if job.fate is not Fate.UNKNOWN:
            break
    return job
