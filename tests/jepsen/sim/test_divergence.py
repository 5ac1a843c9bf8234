"""A node whose state machine diverges is detected by its digest, and stops."""

from collections.abc import Callable
from typing import Any

import pytest

from fencepost.base.errors import StateDiverged
from fencepost.jepsen.sim.node import POINT_ENTRIES, SimNode
from fencepost.jepsen.sim.users.jobs import Fate
from fencepost.jepsen.sim.world import World
from fencepost.raft.core.entry import Entry
from fencepost.testing.virtual.violation import Violation

from .observers import MILLISECOND, SECOND, running_world

pytestmark = pytest.mark.slow


@pytest.fixture
def ends(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, BaseException]]:
    """Record the errors with which nodes exit, instead of failing the run."""
    found: list[tuple[str, BaseException]] = []
    monkeypatch.setattr(World, "check_exit", lambda world, node, error: found.append((node.name, error)))
    return found


def diverge(node: SimNode, at: int) -> None:
    """Make the node's state machine write an extra register from index ``at`` onwards."""
    apply: Callable[[Entry], Any] = node.registers.apply

    def wrong(entry: Entry) -> Any:
        if entry.index >= at and not node.registers.values.get("wrong"):
            node.registers.values["wrong"] = True
        return apply(entry)

    node.applier._apply[3] = node.registers.apply = wrong


def work(world: World, entries: int) -> None:
    """Submit this many proposals, one after another."""
    client = world.client()
    for number in range(entries):
        job = client.propose(f"w{number}", b'["write","key",%d]' % number)
        while job.fate is Fate.OPEN:  # If the leader exits, the proposal's outcome becomes unknown.
            world.run_for(10 * MILLISECOND)


def point_of(node: SimNode) -> dict[str, Any]:
    ledger = node.divergence.ledger
    return {"agreed": ledger.agreed_index, "differences": ledger.differences}


def test_healthy_nodes_agree_on_every_digest(ends: list[tuple[str, BaseException]]) -> None:
    with running_world() as world:
        world.elect()
        work(world, 3 * POINT_ENTRIES)
        world.run_for(SECOND)
        for node in world.up():
            newest = node.divergence.ledger.newest
            assert newest is not None
            assert newest[0] == node.applier.last_applied // POINT_ENTRIES * POINT_ENTRIES >= 3 * POINT_ENTRIES
            assert sorted(newest[1]) == [2, 3, 4, 5]
            assert point_of(node) == {"agreed": newest[0], "differences": 0}
        assert ends == []


@pytest.mark.parametrize("leads", [False, True])
def test_diverged_node_stops_and_others_continue(ends: list[tuple[str, BaseException]], leads: bool) -> None:
    with running_world() as world:
        leader = world.elect()
        stray = leader if leads else next(node for node in world.up() if node is not leader)
        diverge(stray, at=1)
        work(world, 2 * POINT_ENTRIES)
        world.run_for(SECOND)
        assert [name for name, _ in ends] == [stray.name]
        error = ends[0][1]
        assert isinstance(error, StateDiverged)
        assert f"after entry {POINT_ENTRIES}" in error.message
        assert not stray.leads
        assert stray.process.dead
        # The diverged node may have exited before its last digest reached the other nodes.
        assert {point_of(node)["differences"] for node in world.up()} <= {0, 1}
        assert all(point_of(node)["agreed"] >= 2 * POINT_ENTRIES for node in world.up())


def test_diverged_node_stops_again_after_restart(
    ends: list[tuple[str, BaseException]], monkeypatch: pytest.MonkeyPatch
) -> None:
    with running_world() as world:
        leader = world.elect()
        name = next(node.name for node in world.up() if node is not leader)
        diverge(world.node(name), at=1)
        work(world, 2 * POINT_ENTRIES)
        world.run_for(SECOND)
        assert [each for each, _ in ends] == [name]
        # The bug is in the state machine, so it is still there after the restart.
        started = world.hooks.node_started
        started.append(lambda node: diverge(node, at=1) if node.name == name else None)
        world.start(name)
        world.run_for(20 * SECOND)  # Nothing new is proposed meanwhile.
        assert [each for each, _ in ends] == [name, name]


def test_isolated_diverged_node_stops_after_reconnecting(
    ends: list[tuple[str, BaseException]],
) -> None:
    with running_world() as world:
        leader = world.elect()
        stray = next(node for node in world.up() if node is not leader)
        world.network.isolate(stray.name)
        diverge(stray, at=1)
        work(world, 2 * POINT_ENTRIES)
        world.run_for(10 * SECOND)
        assert ends == []
        world.network.heal()
        world.run_for(20 * SECOND)
        assert [name for name, _ in ends] == [stray.name]


def test_divergence_between_two_nodes_is_reported_but_stops_neither(ends: list[tuple[str, BaseException]]) -> None:
    with running_world(nodes=2) as world:
        leader = world.elect()
        stray = next(node for node in world.up() if node is not leader)
        diverge(stray, at=1)
        work(world, 2 * POINT_ENTRIES)
        world.run_for(SECOND)
        assert ends == []
        assert all(point_of(node)["differences"] >= 2 for node in world.up())
        assert all(point_of(node)["agreed"] == 0 for node in world.up())


def test_a_run_in_which_a_node_diverges_fails() -> None:
    with running_world() as world:
        leader = world.elect()
        diverge(next(node for node in world.up() if node is not leader), at=1)
        with pytest.raises(Violation, match="StateDiverged"):
            work(world, 2 * POINT_ENTRIES)
