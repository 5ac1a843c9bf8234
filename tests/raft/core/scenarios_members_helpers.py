"""Helpers that test_scenarios_members.py shares with other tests."""

from __future__ import annotations

from fencepost.raft.core.options import MILLISECOND, Options

from .cluster import Cluster

TIMEOUT = 150 * MILLISECOND
QUICK = Options(
    election_timeout=TIMEOUT,
    heartbeat_interval=40 * MILLISECOND,
    stall_bound=TIMEOUT,
    commit_notice_delay=5 * MILLISECOND,
    transfer_timeout=TIMEOUT,
)


def is_settled(world: Cluster) -> bool:
    """Somebody leads who has committed in its term and knows of no unfinished change."""
    leader = world.leader()
    if leader is None or world.raft(leader).commit_index < world.raft(leader).term_start_index:
        return False
    configuration = world.raft(leader).committed_configuration()
    return configuration == world.raft(leader).configuration and not configuration.is_joint
