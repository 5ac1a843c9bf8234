"""The end of a run with a late retry: the cluster forgets its commands, and a client submits some of them again."""

from typing import Any

from ...base.units import SECOND
from ...outbox.requests import Answer, Wait
from ...outbox.state.codec import Command, Retention
from ...outbox.state.record import FINAL
from ..invariants import PropertyViolated
from ..sim.streams import stream
from ..sim.users.jobs import Fate
from .stage import Stage

RESUBMITTED = 8


def resubmit_forgotten(stage: Stage) -> None:
    """The operator shortens the retention. The nodes restart after they have forgotten, so the ids come from disk."""
    world, ledger = stage.world, stage.properties.ledger
    machine = world.elect().machine
    if machine.losses.changed_ns:
        return  # After a loss, the cluster forgets nothing for ten minutes.
    finished = {each.operation_id for each in machine.commands.values() if each.state in FINAL}
    commands = [each for index, each in ledger.commands.items() if ledger.first_index[each.operation_id] == index]
    commands = [each for each in commands if each.operation_id in finished]
    if not commands:
        return
    commands = stream(world.seed, "resubmitted").sample(commands, min(len(commands), RESUBMITTED))

    def is_forgotten() -> bool:
        leader = world.leader()
        return leader is not None and not any(each.operation_id in leader.machine.commands for each in commands)

    world.retention = Retention(SECOND)
    _restart(stage)
    for _ in range(60):
        if not is_forgotten():
            world.run_for(SECOND)
    if is_forgotten():  # Cluster time can stand still for longer, if the clocks were set back.
        _restart(stage)
        for command in commands:
            _resubmit(stage, command)
        stage.happened["observed.resubmitted"] += 1


def _restart(stage: Stage) -> None:
    for node in stage.world.members():
        stage.world.kill(node.name)
        stage.world.start(node.name)
    stage.world.elect()


def _resubmit(stage: Stage, command: Command) -> None:
    fields: dict[str, Any] = command._asdict()  # The checkers expect a repeat to have the first one's times too.
    job = stage.other_client().submit(**fields, wait=Wait.COMMITTED)
    name = command.operation_id
    stage.world.run_until(lambda: job.fate is not Fate.OPEN, within_ns=60 * SECOND, what="a forgotten id's answer")
    answer, first = job.final, stage.properties.ledger.first_index[name]
    # A node that has not replayed the forgetting yet rightly gives the first outcome.
    if not isinstance(answer, Answer) or (answer.code != "OPERATION_ID_EXPIRED" and answer.index != first):
        raise PropertyViolated("an id is never new again", f"{name!r} was forgotten, and is answered by {answer}")
