"""When a disk may be damaged, and when the simulated operator puts back a directory that was rolled back."""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from fencepost.base.units import SECOND
from fencepost.jepsen.proof.stage import Stage
from fencepost.jepsen.sim.world import World
from fencepost.raft.core.configuration import Change, ChangeKind


@contextmanager
def led_by_n1(size: int) -> Iterator[Stage]:
    with World(1, size) as world:
        stage = Stage(world)
        world.start_all()
        settle(world)
        yield stage


def settle(world: World) -> None:
    while world.elect().name != "n1":
        world.transfer("n1")
        world.run_for(SECOND)
    world.run_for(SECOND)


def restart(world: World, name: str) -> None:
    world.kill(name)
    world.start(name)
    world.run_for(SECOND)


def roll_back_n2(stage: Stage, *, restarts: int) -> None:
    """Peers refuse the copy at the handshake if they have seen a later start of the node."""
    world, before = stage.world, stage.happened["disk.old-copy"]
    copy = world.hosts["n2"].disk.copy()
    for _ in range(restarts):
        restart(world, "n2")
        settle(world)
    stage.restore_directory("n2", copy, 0)
    assert stage.happened["disk.old-copy"] == before + 1
    world.run_for(3 * SECOND)


def is_put_back(stage: Stage) -> bool:
    process = stage.world.node("n2")
    stage.operator.put_back_directories()
    return not process.up


@pytest.mark.parametrize("is_second_rollback", [False, True])
def test_refused_directory_that_a_quorum_needs_is_put_back(is_second_rollback: bool) -> None:
    with led_by_n1(2) as stage:
        if is_second_rollback:
            roll_back_n2(stage, restarts=0)
            settle(stage.world)
        roll_back_n2(stage, restarts=1)
        assert stage.world.leader() is None
        assert is_put_back(stage)
        stage.world.elect()


def test_directory_stays_if_the_other_voters_are_a_quorum() -> None:
    with led_by_n1(3) as stage:
        roll_back_n2(stage, restarts=1)
        stage.cut(stage.links_of("n1"))
        stage.world.run_until(lambda: stage.world.leader() is None)
        assert stage.world.refused_copies
        assert not is_put_back(stage)


@pytest.mark.parametrize("was_refused", [False, True])
def test_directory_stays_if_no_running_peer_refuses_it(was_refused: bool) -> None:
    with led_by_n1(2) as stage:
        roll_back_n2(stage, restarts=int(was_refused))
        stage.cut(stage.links_of("n1"))
        restart(stage.world, "n1")
        assert (stage.world.leader(), bool(stage.world.refused_copies)) == (None, was_refused)
        assert not is_put_back(stage)


@pytest.mark.parametrize("has_change", [False, True])
def test_disk_is_spared_if_a_crashed_member_has_an_uncommitted_change_that_needs_it(has_change: bool) -> None:
    with led_by_n1(3) as stage:
        world = stage.world
        stage.cut(stage.links_of("n1"))
        if has_change:
            world.change_members(Change(ChangeKind.REMOVE, "n3"))
        world.run_for(SECOND // 4)
        world.kill("n1")
        assert stage.may_damage("n2") != has_change
        assert stage.may_damage("n3")
