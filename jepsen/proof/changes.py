"""Clients whose proposals make the state machine enqueue and cancel commands."""

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from ...base.units import MILLISECOND, SECOND
from ..sim.application import journal_entry
from ..sim.enqueuing import PAY, Change, Step
from ..sim.streams import stream
from .stage import Stage

SERIES_EVERY_NS = 2 * SECOND


def propose_changes(stage: Stage, for_ns: int, count: int) -> None:
    """Start ``count`` series of changes for each ``SERIES_EVERY_NS``, at random times."""
    random = stream(stage.world.seed, f"changes of incarnation {stage.world.incarnation}")
    for _ in range(count * for_ns // SERIES_EVERY_NS):
        stage.later(random.randrange(for_ns), lambda: _Series(stage).propose())


def with_queued_cancellations(stage: Stage, then: Callable[[], object]) -> None:
    """Enqueue a command for each resource, and cancel them just as they start. ``then`` is called while the
    cancellations and some more commands are still in the queue.
    """
    if not stage.world.enqueues:
        return
    world, client, name, began_ns = stage.world, stage.other_client(), stage.new_id(), stage.world.now_ns
    first = [Step(f"{name}.{resource}", resource) for resource in world.resources]
    second = [Step(each.id, cancels=True) for each in first] + [replace(each, id="") for each in first]

    def cancel() -> None:
        client.propose(f"{name}.2", journal_entry("", Change(name, second).text)).then = partial(stage.later, 0, then)

    leader = world.leader()
    job = client.propose(f"{name}.1", journal_entry("", Change(name, first).text), at=leader.name if leader else "")
    job.then = lambda: stage.later((world.now_ns - began_ns) // 2, cancel)


class _Series:
    """A few changes without a pause. Each may cancel the latest commands, or use their ids again."""

    def __init__(self, stage: Stage) -> None:
        self._stage, self._client = stage, stage.other_client()
        self._name = f"change-{stage.world.incarnation}-{len(stage.others)}"
        self._random = stream(stage.world.seed, self._name)
        self._left = self._random.randint(2, 4)
        self._named: list[Step] = []

    def propose(self) -> None:
        if not self._left:
            return
        self._left -= 1
        stage, random, name = self._stage, self._random, f"{self._name}.{self._left}"
        steps = [self._step(f"{name}.{number}") for number in range(random.randint(1, 3))]
        change = Change(name, steps, rolls_back=stage.world.on_disk and random.random() < 0.15)
        proposal_id = random.choice((name, ""))
        data = journal_entry(proposal_id, change.text)
        self._client.propose(name, data).then = partial(stage.later, 0, self.propose)
        if proposal_id and random.random() < 0.2:
            stage.later(random.randrange(100 * MILLISECOND), stage.other_client().propose, f"{name} again", data)

    def _step(self, name: str) -> Step:
        random = self._random
        if self._named and random.random() < 0.5:
            earlier = random.choice(self._named[-2:])
            if random.random() < 0.7:
                return Step(earlier.id, cancels=True)
            return random.choice((earlier, replace(earlier, amount=earlier.amount + 1)))
        step = Step(
            id=random.choice((name, name, "")),
            resource=random.choice(list(self._stage.world.resources)),
            effect=random.choice((PAY, PAY, PAY, "credit")),
            lane=random.choice(("", "", "changes", self._name)),
            amount=random.randrange(1000),
            delay_ms=random.choice((0, 0, 0, random.randint(1, 2000))),
        )
        if step.id:
            self._named.append(step)
        return step
