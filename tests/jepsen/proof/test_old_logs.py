"""Logs of every released feature level still lead to the same states.

They were written by the source of their time, in simulated runs with faults, so never make them again. Each is stored
in parts, with the hash of the snapshot after each part. The last part of a log below level 8 raises it to that level.
"""

import lzma
from pathlib import Path

import msgspec
import pytest

from fencepost.jepsen.invariants.reference import Replay, state_hash
from fencepost.jepsen.sim.application import Application
from fencepost.raft.core.entry import Entry
from fencepost.raft.core.level import FLOOR_LEVEL

pytestmark = pytest.mark.slow


def reloaded(replay):
    fresh = Replay(Application())
    fresh.applier.adopt(fresh.applier.prepare(list(replay.applier.capture())), replay.applier.last_applied)
    return fresh


@pytest.mark.parametrize("reloads", [False, True])
@pytest.mark.parametrize("level", range(1, FLOOR_LEVEL + 1))
def test_old_log_gives_its_recorded_snapshots_also_on_a_node_that_restarts_during_the_replay(level, reloads):
    stored = lzma.decompress(Path(__file__).with_name("logs").joinpath(f"level-{level}.xz").read_bytes())
    logs = msgspec.msgpack.decode(stored, type=list[list[tuple[list[Entry], bytes]]])
    assert len(logs) >= 2
    for parts in logs:
        replay, levels = Replay(Application()), []
        for entries, expected in parts:
            replay.applier.apply(entries)
            assert state_hash(replay.applier) == expected, f"after entry {entries[-1].index}"
            levels.append(replay.machine.level)
            replay = reloaded(replay) if reloads else replay
        assert levels[-2:] == [level, max(level, 8)]
