"""Applies random logs ("walks") in which leaders change, and entries arrive late, twice or out of order.

All invariants are checked after each entry. The seed is in the test's name, so running a failed test again replays the
same log.
"""

import random
from itertools import chain, pairwise

import pytest

from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.invariants import check
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.outbox.state.transitions import ARROWS

from .steps import view
from .walk_helpers import STEPS, RepairWalk, Walk

pytestmark = pytest.mark.slow

SEEDS = range(30)


def new_walk(seed: int) -> Walk:
    """The seed chooses one of the feature levels whose rules differ."""
    walk = Walk(seed)
    walk.machine.level_raised((1, 3, 4)[seed % 3], 0)
    return walk


@pytest.mark.requirement(55)
@pytest.mark.parametrize("seed", [*SEEDS[:8], *(pytest.param(seed, marks=pytest.mark.endure) for seed in SEEDS[8:])])
def test_invariants_hold_after_every_entry(seed: int) -> None:
    walk = new_walk(seed)
    for _ in range(STEPS):
        walk.step()


def test_random_logs_reach_every_state_and_transition() -> None:
    """If the random logs missed a state or a transition, some rules would go untested."""
    states: set[str] = set()
    transitions: set[tuple[str, str]] = set()
    for walk in chain(map(RepairWalk, range(5)), map(new_walk, range(120))):
        for number in range(STEPS):
            walk.step(checked=False)
            if number % 10:
                continue  # Checking every tenth step still sees each command before it is forgotten.
            for command in walk.machine.commands.values():
                states.add(command.state)
                rows = [row.state for row in command.history]
                transitions.update(pairwise(rows))
        if transitions >= ARROWS:
            break
    assert states == set(CommandState)
    assert transitions == ARROWS


@pytest.mark.parametrize("seed", SEEDS[:10])
def test_replicas_that_apply_the_same_log_have_the_same_state(seed: int) -> None:
    walk = new_walk(seed)
    for _ in range(STEPS):
        walk.step(checked=False)
    replica = new_walk(seed).machine
    for entry in walk.entries:
        replica.apply(entry)
    assert replica.state_hash() == walk.machine.state_hash()


@pytest.mark.scenario("S20", "S33")
@pytest.mark.parametrize("seed", SEEDS[:10])
def test_a_snapshot_at_any_index_continues_to_the_same_state(seed: int) -> None:
    """The snapshot must include everything needed to continue: ids, counts, tokens and time."""
    walk = new_walk(seed)
    for _ in range(STEPS):
        walk.step(checked=False)
    cut = random.Random(seed).randrange(STEPS)
    first = new_walk(seed).machine
    for entry in walk.entries[:cut]:
        first.apply(entry)
    restored = OutboxMachine()
    restored.restore(first.snapshot())
    check(restored)
    assert view(restored) == view(first)
    for entry in walk.entries[cut:]:
        restored.apply(entry)
    check(restored)
    assert view(restored) == view(walk.machine)
    assert restored.counts == walk.machine.counts
    assert restored.elections == walk.machine.elections
    assert restored.activations == walk.machine.activations
    assert restored.state_hash() == walk.machine.state_hash()


@pytest.mark.parametrize("seed", SEEDS[:8])
def test_losses_and_repairs_keep_the_invariants_and_survive_snapshots(seed):
    walk, replica = RepairWalk(seed), OutboxMachine()
    for _ in range(40):
        replica.restore(walk.machine.snapshot())
        for _ in range(15):
            walk.step(checked=False)
            replica.apply(walk.entries[-1])
        check(walk.machine)
        assert (replica.state_hash(), replica.state_digest()) == (
            walk.machine.state_hash(),
            walk.machine.state_digest(),
        )
    assert replica.losses.by_number
