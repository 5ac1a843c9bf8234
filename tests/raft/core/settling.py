"""Short timeouts, and a check that a membership change has finished, for tests of simulated clusters."""

from fencepost.base.units import MILLISECOND
from fencepost.raft.core.options import Options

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
    """Whether there is a leader that has committed in its term and has no membership change in progress."""
    leader = world.leader()
    if leader is None or world.raft(leader).commit_index < world.raft(leader).term_start_index:
        return False
    configuration = world.raft(leader).committed_configuration()
    return configuration == world.raft(leader).configuration and not configuration.is_joint
