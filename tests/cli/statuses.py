"""Statuses for tests that need no running node in each state."""

from collections.abc import Callable
from typing import Any

from fencepost.api.status import GetStatus, Status

from .nodes import Cluster

MakeStatus = Callable[..., Status]


def status_maker(cluster: Cluster) -> MakeStatus:
    """Returns a function that copies a real status with changes. A dict argument is merged into the existing dict."""
    real = cluster.call("status") | {"confirmed": False, "peers": {}}

    def merged(old: Any, new: Any) -> Any:
        if isinstance(old, dict) and isinstance(new, dict):
            return old | {key: merged(old.get(key), value) for key, value in new.items()}
        return new

    def make(name: str, role: str, term: int, leader: str, **more: Any) -> Status:
        own = {"node_id": name, "role": role, "term": term, "leader": leader, "leader_client_address": f"{leader}:1"}
        return GetStatus().parse_reply(merged(real, {**own, "applied_index": 1, **more}))

    return make


def peers(*names: str, **more: Any) -> dict[str, Any]:
    """Links to these nodes, whose client addresses are ``NAME:1``."""
    link = {"connected": True, "dropped": 0, "queued_bytes": 0, "last_error": ""}
    return {name: {**link, "client_address": f"{name}:1", **more} for name in names}
