"""A simulated cluster with short timeouts, for the failure scenarios."""

from fencepost.raft.core.entry import EntryKind
from fencepost.raft.core.events import Accepted

from .cluster import Cluster
from .settling import QUICK, TIMEOUT


def cluster(*names: str, seed: int = 1) -> Cluster:
    return Cluster(names or ("n1", "n2", "n3"), seed=seed, options=QUICK)


def log_of(world: Cluster, name: str) -> list[bytes]:
    """The payloads of the application's entries in a node's log."""
    raft = world.raft(name)
    return [item.data for item in raft.log.slice(1, raft.log.last_index) if item.kind == EntryKind.EMBEDDED]


def write_to(world: Cluster, name: str, *data: bytes) -> int:
    """Propose ``data``, wait until the leader has committed it, and return its last index."""
    outcome = world.propose(name, *data)
    assert isinstance(outcome, Accepted)
    last = outcome.first_index + len(data) - 1
    world.run_until(lambda: world.raft(name).commit_index >= last, within=5 * TIMEOUT, what="committed")
    return last
