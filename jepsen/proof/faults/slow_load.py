"""A member needs many chunk timeouts to load a snapshot, while writes go on."""

from collections.abc import Callable

from ....base.units import MILLISECOND, SECOND
from ...invariants import PropertyViolated
from ...sim.node import SimNode
from ..stage import Stage
from .kind import kind, number, one_of

CATCHING_UP = "catching up"
WRITE_PAUSE_NS = 100 * MILLISECOND
WITHIN_NS = 120 * SECOND
FLOOD_WRITES = 10
"""So many large writes exceed the limit of the kept log."""


@kind(
    "snapshot.slow-load", number("pick", 0, 999), number("load_s", 8, 20), one_of("blocks", 0, 1), one_of("flood", 0, 1)
)
def slow_load(stage: Stage, leader: SimNode, pick: int, load_s: int, blocks: int, flood: int) -> bool:
    """A follower falls behind and then loads slowly, on a thread or with its loop blocked.

    Other faults can justify a second snapshot, so this one is repeated after healing, and judged and counted only then.
    """
    world, name = stage.world, stage.target("follower", pick)
    if name is None or not world.options.snapshot_entries or len(leader.raft.configuration.voters) < 3:
        return False
    host = world.hosts[name]
    host.load_ns, host.load_blocks = load_s * SECOND, bool(blocks)
    stage.end(name, 3 * SECOND, world.kill)
    if stage.over:
        _CatchUp(stage, leader, name).check(flood=bool(flood))
        stage.happened["snapshot.slow-load"] += 1
    return False


class _CatchUp:
    def __init__(self, stage: Stage, leader: SimNode, name: str) -> None:
        self._stage, self._world, self._raft, self._name = stage, stage.world, leader.raft, name
        self._client = stage.other_client()

    def check(self, *, flood: bool) -> None:
        world, raft, name = self._world, self._raft, self._name
        left_at = raft.log.last_index
        self._write_until(lambda: raft.log.previous_index > left_at, "the log is compacted")
        self._stage.start(name)
        world.run_until(lambda: world.hosts[name].node)
        node = world.node(name)
        self._write_until(lambda: node.loads, f"{name} gets a snapshot")
        node.host.load_ns = 0
        if flood:
            self._check_bound(node)
        self._write_until(lambda: node.applier.last_applied >= raft.commit_index - 1, f"{name} catches up")
        if node.loads > 1 and not flood:
            raise PropertyViolated(CATCHING_UP, f"{name} needed {node.loads} snapshots")

    def _check_bound(self, node: SimNode) -> None:
        """Once the log has grown by the limit, the next snapshot compacts it as if nobody were catching up."""
        raft, loaded = self._raft, node.snapshot_store.newest()
        assert loaded is not None
        self._flood(loaded.size_bytes)
        end = raft.commit_index + raft.options.retained_entries
        self._write_until(lambda: raft.snapshot and raft.snapshot.last_index > end, "the leader takes a snapshot")
        if raft.log.previous_index <= loaded.last_index:
            raise PropertyViolated(CATCHING_UP, f"the log is kept for {node} beyond the limit")

    def _flood(self, snapshot_bytes: int) -> None:
        for _ in range(FLOOD_WRITES):
            self._write(max(self._raft.options.catch_up_bytes, 2 * snapshot_bytes) // FLOOD_WRITES)

    def _write(self, size: int = 0) -> None:
        name = self._stage.new_id()
        job = self._client.propose(name, f'["{name}"]'.encode().ljust(size), at=self._raft.node_id)
        self._world.run_until(lambda: job.ended_ns, what="a write beside a slow load")

    def _write_until(self, holds: Callable[[], object], what: str) -> None:
        end_ns = self._world.now_ns + WITHIN_NS
        while not holds():
            if self._world.now_ns > end_ns:
                raise PropertyViolated(CATCHING_UP, f"it takes over {WITHIN_NS // SECOND} s until {what}")
            self._write()
            self._world.run_for(WRITE_PAUSE_NS)
