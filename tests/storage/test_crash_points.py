"""Crashes each storage operation at every step. Acknowledged data must survive, and no unwritten data may appear."""

from collections.abc import Callable
from random import Random

import pytest

from fencepost.raft.core.entry import Entry, HardState
from fencepost.storage.reader import read_log
from fencepost.testing.virtual.files.disk import SimDisk

from .crashes import crash_at_every_step
from .world import ROOT, Log, entries, open_directory, open_log, opened, recover

pytestmark = pytest.mark.slow


@pytest.mark.scenario("S04")
@pytest.mark.requirement(29)
def test_crash_leaves_the_old_or_the_new_term_and_vote_but_no_mix() -> None:
    disk = SimDisk()
    with opened(disk) as log:
        log.wait(log.write(entries(1, 1, term=3), hard_state=HardState(3, "")))
        log.wait(log.write(hard_state=HardState(4, "n1")))

        def save(acknowledge: Callable[[], None]) -> None:
            log.at_durable = lambda sequence: acknowledge()
            log.wait(log.write(hard_state=HardState(5, "n2")))

        states = crash_at_every_step(disk, save)
    seen = set()
    for left, acknowledged, what in states:
        pair = recover(left).hard_state
        assert pair in (HardState(4, "n1"), HardState(5, "n2")), what
        assert pair == HardState(5, "n2") or not acknowledged, what
        seen.add(pair)
    assert len(seen) == 2


@pytest.mark.scenario("S14", "S56")
def test_directory_initialization_is_completed_after_a_crash_at_any_step() -> None:
    disk = SimDisk()
    instances: list[str] = []

    def act(acknowledge: Callable[[], None]) -> None:
        directory = open_directory(disk)
        acknowledge()
        instances.append(directory.instance_id)
        directory.close()

    states = crash_at_every_step(disk, act)
    assert len(states) > 20
    for left, _, what in states:
        with opened(left) as log:
            assert log.recovered.entries == [], what
            assert log.directory.boot >= 1
            log.wait(log.write(entries(1, 1)))
            again = left.after_power_loss()
        assert recover(again).entries == entries(1, 1), what


def write_ten_with_rolls(log: Log) -> None:
    for index in range(1, 11):
        log.wait(log.write(entries(index, index, size=600), hard_state=HardState(index, "n1"), commit_index=index - 1))


@pytest.mark.scenario("S13", "S14")
def test_log_with_several_segments_survives_a_crash_at_any_step() -> None:
    """The crashes cover creating the log, writing, starting new segments, closing and reopening."""
    disk = SimDisk()

    def act(acknowledge: Callable[[], None]) -> None:
        log = open_log(disk, segment_bytes=1100)
        log.at_durable = lambda sequence: acknowledge()
        write_ten_with_rolls(log)
        assert log.store.status().segment >= 4
        log.close()
        recover(disk)

    states = crash_at_every_step(disk, act)
    assert len(states) > 60
    whole = entries(1, 10, size=600)
    for left, acknowledged, what in states:
        recovered = recover(left)
        held = len(recovered.entries)
        assert held >= acknowledged, what
        assert recovered.entries == whole[:held], what
        assert recovered.hard_state.term == held, what


@pytest.mark.scenario("S14")
def test_write_after_recovery_survives_the_next_crash() -> None:
    """The first recovery must not rely on data or directory entries that exist only in the page cache."""
    disk = SimDisk()

    def act(acknowledge: Callable[[], None]) -> None:
        log = open_log(disk, segment_bytes=1100)
        log.at_durable = lambda sequence: acknowledge()
        write_ten_with_rolls(log)
        log.close()

    for left, _, what in crash_at_every_step(disk, act):
        with opened(left, segment_bytes=1100) as log:
            held = len(log.recovered.entries)
            log.wait(log.write(entries(held + 1, held + 1, term=20, size=200)))
            again = left.after_power_loss()
        expected = [*entries(1, held, size=600), *entries(held + 1, held + 1, term=20, size=200)]
        assert recover(again).entries == expected, what


@pytest.mark.scenario("S09")
def test_repair_of_a_torn_tail_survives_a_crash_at_any_step() -> None:
    disk = SimDisk()
    torn: list[SimDisk] = []
    with opened(disk) as log:
        log.wait(log.write(entries(1, 3), hard_state=HardState(1, "n1"), commit_index=3))

        def after_step(operation: str) -> None:
            if operation == "write":
                torn.extend(disk.after_power_loss(Random(seed)) for seed in range(3))

        disk.after_step = after_step
        log.wait(log.write(entries(4, 4, size=3000)))
        disk.after_step = lambda operation: None
    assert any(read_log(ROOT, image).torn_bytes for image in torn)
    for image in torn:
        for left, _, what in crash_at_every_step(image, recovery_of(image)):
            recovered = recover(left)
            assert recovered.entries[:3] == entries(1, 3), what
            assert len(recovered.entries) <= 4
            assert recovered.hard_state == HardState(1, "n1")


def recovery_of(disk: SimDisk) -> Callable[[Callable[[], None]], None]:
    def act(acknowledge: Callable[[], None]) -> None:
        recover(disk)

    return act


@pytest.mark.scenario("S17")
def test_a_crash_between_truncation_and_append_leaves_the_old_log_or_the_new() -> None:
    disk = SimDisk()
    old: list[Entry] = entries(1, 5, term=1)
    new: list[Entry] = [*entries(1, 2, term=1), *entries(3, 4, term=2)]
    with opened(disk) as log:
        log.wait(log.write(old, hard_state=HardState(1, ""), commit_index=2))

        def replace(acknowledge: Callable[[], None]) -> None:
            log.at_durable = lambda sequence: acknowledge()
            log.wait(log.write(entries(3, 4, term=2), truncate_from=3, hard_state=HardState(2, "")))

        states = crash_at_every_step(disk, replace)
    for left, acknowledged, what in states:
        recovered = recover(left)
        assert (recovered.entries, recovered.hard_state.term) in ((old, 1), (new, 2)), what
        assert recovered.entries == new or not acknowledged, what


@pytest.mark.scenario("S21")
def test_crash_while_saving_a_peer_instance_id_leaves_the_old_or_the_new_table() -> None:
    disk = SimDisk()
    directory = open_directory(disk)
    directory.remember_instance("n2", "aa")

    def act(acknowledge: Callable[[], None]) -> None:
        directory.remember_instance("n3", "bb")
        acknowledge()

    states = crash_at_every_step(disk, act)
    for left, acknowledged, what in states:
        again = open_directory(left)
        expected = ({"n2": "aa", "n3": "bb"},) if acknowledged else ({"n2": "aa"}, {"n2": "aa", "n3": "bb"})
        assert again.known_instances() in expected, what
        again.close()
    directory.close()
