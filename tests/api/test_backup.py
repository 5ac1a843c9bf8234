"""Taking a backup and reading the log through the admin API, while the node keeps serving."""

import dataclasses
from typing import Any

import pytest

from fencepost.api.handlers.backup import IDLE_S, PART_BYTES, SESSIONS_MAX
from fencepost.api.log import PAGE_ENTRIES
from fencepost.outbox.requests import Wait
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.raft.core.configuration import decode_configuration
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.raft.node.apply.machines import Applier

from ..world import OPTIONS, SimNode, World
from .backup_helpers import draw, state_of


def replayed(node: SimNode, last_index: int) -> OutboxMachine:
    """The state that results from replaying the node's log up to ``last_index``."""
    machine = OutboxMachine()
    Applier({EntryKind.OUTBOX: machine}).apply(node.raft.log.slice(1, last_index))
    return machine


@pytest.mark.scenario("S19")
def test_backup_holds_the_state_at_one_index_while_the_node_keeps_serving() -> None:
    with World(seed=1) as world:
        leader = world.active_leader()
        world.done(leader, *(f"before-{number}" for number in range(20)))
        begun = world.reply(leader, "snapshot.begin")
        at = begun["last_index"]
        # These later commands must not appear in the backup.
        world.done(leader, *(f"after-{number}" for number in range(20)))
        machine = state_of(draw(world, leader, begun["session"]), at)
        assert machine.state_hash() == replayed(leader, at).state_hash()
        assert sorted(machine.commands) == sorted(f"before-{number}" for number in range(20))
        entry = leader.raft.log.entry(at)
        assert (begun["last_term"], begun["last_time_ns"]) == (entry.term, entry.time_ns)
        assert decode_configuration(begun["configuration"]) == leader.raft.configuration


@pytest.mark.scenario("S29")
def test_backup_from_a_follower_includes_the_latest_acknowledged_command() -> None:
    with World(seed=2) as world:
        leader = world.active_leader()
        world.settle()
        follower = next(node for node in world.up() if node is not leader)
        (request,) = world.submit(leader, "a", wait=Wait.COMMITTED)
        world.answer(request)
        assert "a" not in follower.machine.commands
        begun = world.reply(follower, "snapshot.begin")
        assert "a" in state_of(draw(world, follower, begun["session"]), begun["last_index"]).commands


@pytest.mark.scenario("S29")
def test_isolated_leader_refuses_a_backup() -> None:
    with World(seed=3) as world:
        leader = world.active_leader()
        world.isolate(leader.name)
        assert world.error(leader, "snapshot.begin").code == "NOT_LEADER"


def test_large_chunk_is_split_into_parts_that_fit_a_frame(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with World(seed=12) as world:
        leader = world.active_leader()
        whole = bytes(range(256)) * (PART_BYTES // 64)
        monkeypatch.setattr(leader.applier, "capture", lambda: iter([b"head", whole, b"", b"tail"]))
        session = world.reply(leader, "snapshot.begin")["session"]
        parts = [world.reply(leader, "snapshot.next", session=session, sequence=0)]
        while not parts[-1]["last"]:
            parts.append(world.reply(leader, "snapshot.next", session=session, sequence=len(parts)))
        assert b"".join(part["data"] for part in parts) == b"head" + whole + b"tail"
        assert max(len(part["data"]) for part in parts) <= 2 * PART_BYTES


def test_part_of_a_backup_download_can_be_requested_again_but_not_skipped() -> None:
    with World(seed=4) as world:
        leader = world.active_leader()
        world.done(leader, "a")
        session = world.reply(leader, "snapshot.begin")["session"]
        first = world.reply(leader, "snapshot.next", session=session, sequence=0)
        assert world.reply(leader, "snapshot.next", session=session, sequence=0) == first
        assert world.error(leader, "snapshot.next", session=session, sequence=2).code == "COMMAND_INVALID"


@pytest.mark.slow
def test_repeated_request_for_a_backup_part_waits_until_that_part_is_ready() -> None:
    with World(seed=4) as world:
        leader = world.active_leader()
        session = world.reply(leader, "snapshot.begin")["session"]
        leader.delay("reading", IDLE_S + 5)
        first = world.call(leader, "snapshot.next", session=session, sequence=0)
        world.advance(IDLE_S + 1)
        assert not world.heard(first)
        assert world.reply(leader, "snapshot.next", session=session, sequence=0)["last"]
        assert world.heard(first)


@pytest.mark.slow
def test_backup_sessions_are_limited_and_expire() -> None:
    with World(seed=5) as world:
        leader = world.active_leader()
        sessions = [world.reply(leader, "snapshot.begin")["session"] for _ in range(SESSIONS_MAX)]
        assert len(set(sessions)) == SESSIONS_MAX
        assert world.error(leader, "snapshot.begin").code == "BUSY"
        assert len(leader.machine.captures.active) == SESSIONS_MAX
        world.advance(IDLE_S / 2)
        world.reply(leader, "snapshot.next", session=sessions[0], sequence=0)
        world.advance(IDLE_S / 2 + 1)
        assert world.error(leader, "snapshot.next", session=sessions[1], sequence=0).code == "NOT_FOUND"
        world.reply(leader, "snapshot.next", session=sessions[0], sequence=0)
        world.advance(IDLE_S + 1)
        world.reply(leader, "snapshot.begin")
        assert world.error(leader, "snapshot.next", session=sessions[0], sequence=0).code == "NOT_FOUND"


@pytest.mark.slow
def test_abandoned_backup_releases_its_captured_state() -> None:
    with World(seed=6) as world:
        leader = world.active_leader()
        world.reply(leader, "snapshot.begin")
        world.advance(IDLE_S + 1)
        world.done(leader, "a", "b")
        assert leader.machine.captures.active == []


# -- the log ----------------------------------------------------------------------------------------


def rows(body: dict[str, Any]) -> list[Entry]:
    return [Entry(*row) for row in body["entries"]]


def test_committed_entries_are_listed_in_pages() -> None:
    with World(seed=7) as world:
        leader = world.active_leader()
        world.done(leader, *(f"op-{number}" for number in range(10)))
        world.settle()
        committed = leader.raft.commit_index
        everything = leader.raft.log.slice(1, committed)
        body = world.reply(leader, "log.entries")
        assert (rows(body), body["first_index"], body["commit_index"]) == (everything, 1, committed)
        assert rows(world.reply(leader, "log.entries", last=3)) == everything[-3:]
        assert rows(world.reply(leader, "log.entries", after_index=2, limit=2)) == everything[2:4]
        assert rows(world.reply(leader, "log.entries", after_index=committed)) == []
        assert rows(world.reply(leader, "log.entries", limit=PAGE_ENTRIES * 9)) == everything
        assert world.error(leader, "log.entries", limit=-1).code == "COMMAND_INVALID"
        assert world.error(leader, "log.entries", after_index="x").code == "COMMAND_INVALID"


def test_uncommitted_entries_are_not_listed() -> None:
    with World(seed=8) as world:
        leader = world.active_leader()
        world.settle()
        committed = leader.raft.commit_index
        for node in world.up():
            if node is not leader:
                world.pause(node.name)
        world.submit(leader, "a", wait=Wait.COMMITTED)
        world.advance(0.05)
        assert leader.raft.log.last_index > committed
        assert rows(world.reply(leader, "log.entries"))[-1].index == committed


@pytest.mark.parametrize("seed", [9, 10])
def test_entries_no_longer_in_memory_are_read_from_disk(seed: int) -> None:
    with World(seed=seed, options=dataclasses.replace(OPTIONS, window_entries=8)) as world:
        leader = world.active_leader()
        world.done(leader, *(f"op-{number}" for number in range(40)))
        world.settle()
        assert leader.raft.log.window_start > 20
        found = rows(world.reply(leader, "log.entries"))
        assert [entry.index for entry in found] == list(range(1, leader.raft.commit_index + 1))
        assert sum(entry.kind == EntryKind.NO_OP for entry in found) >= 1


@pytest.mark.scenario("S17")
def test_stale_entries_on_disk_are_not_listed() -> None:
    """The disk still holds a deposed leader's entries, because their committed replacements are not yet written."""
    with World(seed=11, options=dataclasses.replace(OPTIONS, window_entries=8)) as world:
        old = world.active_leader()
        world.done(old, *(f"op-{number}" for number in range(40)))
        world.settle()
        world.isolate(old.name)
        world.submit(old, *(f"lost-{number}" for number in range(5)), wait=Wait.COMMITTED)
        world.advance(0.05)
        leader = world.active_leader(other_than=old.name)
        world.done(leader, *(f"new-{number}" for number in range(5)))
        right = {entry.index: entry for entry in leader.durable().entries}
        world.heal()
        world.until(lambda: old.durable().hard_state.term == leader.raft.current_term, what="the new term is durable")
        old.stall_log()
        world.until(lambda: old.raft.commit_index > old.raft.durable_index, what="committed before it is durable")
        assert any(right.get(entry.index, entry) != entry for entry in old.durable().entries)
        found = rows(world.reply(old, "log.entries"))
        assert len(found) > 20
        assert [entry for entry in found if entry != right[entry.index]] == []
