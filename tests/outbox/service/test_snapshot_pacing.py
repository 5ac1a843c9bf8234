"""Snapshots are rarer while many commands are unfinished."""

from dataclasses import replace

from fencepost.outbox.requests import Wait
from fencepost.outbox.service import snapshot_pacing

from ...world import OPTIONS, World


def test_large_backlog_is_not_snapshotted_at_every_interval(monkeypatch):
    monkeypatch.setattr(snapshot_pacing, "UNFINISHED_MIN", 20)
    with World(options=replace(OPTIONS, snapshot_entries=10)) as world:
        leader = world.active_leader()
        world.reply(leader, "resource.pause", name="ledger")
        world.done(leader, *(f"op-{number}" for number in range(20)), wait=Wait.COMMITTED)
        world.advance(1)
        first = leader.raft.snapshot.last_index
        while leader.raft.snapshot.last_index == first:
            world.answer(world.propose(leader, b"x")[0])
        assert leader.raft.snapshot.last_index == first + 20 * snapshot_pacing.EXPANSION
