"""``Node.status``: computed on the node's loop, which also publishes it for other threads."""

import asyncio
from dataclasses import replace
from types import MappingProxyType

from ..api.status import MachineVersion
from ..base.units import SECOND
from ..raft.node.observers import LoopObserver
from ..server.calls.wakeups import Watch
from ..server.closing import as_error
from ..server.node import Server
from ..server.values import NodeStatus

PUBLISH_EVERY_S = 0.1
BLOCKED_AFTER_NS = SECOND
"""If the loop has published nothing for this long, other threads see the node as not ready."""


class StatusBoard(LoopObserver):
    """Publishes the status for other threads, which cannot compute it while the loop changes its inputs."""

    def __init__(self, server: Server, watch: Watch) -> None:
        self._server, self._watch, self._loop = server, watch, server.loop
        self._announced: tuple[object, ...] = ()
        self._tick()

    def read(self) -> NodeStatus:
        """Return the status. Any thread may call this, and never waits for the loop."""
        try:
            is_on_loop = asyncio.get_running_loop() is self._loop.event_loop
        except RuntimeError:
            is_on_loop = False
        return self._compute() if is_on_loop else self._aged()

    def _compute(self) -> NodeStatus:
        server, loop, raft = self._server, self._loop, self._loop.raft
        activations = server.effects.activations()
        age_ns = None if loop.stopped else loop.stale_read_age_ns()
        machine = server.verdicts.gate.status() if server.verdicts else MachineVersion(1, 1, 1)
        return NodeStatus(
            node_id=raft.node_id,
            role="stopped" if loop.stopped else raft.role.value,
            term=raft.current_term,
            leader="" if loop.stopped else raft.leader,
            commit_index=raft.commit_index,
            applied_index=loop.applier.last_applied,
            age_s=None if age_ns is None else age_ns / SECOND,
            voters=raft.configuration.voters,
            learners=raft.configuration.learners,
            resources={name: each.activation for name, each in activations.items()},
            ready=all(check.ok for check in server.readiness(activations).values()),
            incarnation=server.directory.incarnation,
            removed=self._watch.removed,
            snapshot_error=server.snapshots.error,
            machine_version=machine.version,
            version_held_back_by=machine.held_back_by,
            stalled=server.staging.stalled_with_error() if server.staging else loop.applier.stalled,
            failure=self._failure(),
            held=server.directory.identity.is_held,
        )

    def _failure(self) -> str:
        failed = self._loop.failed
        return as_error(failed.result()).message if failed.done() else ""

    def _aged(self) -> NodeStatus:
        """The published status, corrected by the time since then and by the values that any thread can read."""
        (status, published_at), loop = self._published, self._loop
        elapsed_ns = loop.now() - published_at
        # These are read afresh, so that a thread sees the index of its own proposal. The applied index is read first,
        # so that it cannot exceed the commit index.
        applied_index, commit_index = loop.applier.last_applied, loop.raft.commit_index
        is_serving = elapsed_ns < BLOCKED_AFTER_NS and (status.role != "leader" or loop.holds_lease())
        status = replace(
            status,
            commit_index=commit_index,
            applied_index=applied_index,
            age_s=None if status.age_s is None else status.age_s + elapsed_ns / SECOND,
            ready=status.ready and is_serving and not self._server.service.draining,
            removed=self._watch.removed,
            # Each caller gets plain dicts of its own, which every serialiser takes.
            resources=dict(status.resources),
            version_held_back_by=dict(status.version_held_back_by),
        )
        if loop.stopped:
            return replace(status, role="stopped", leader="", age_s=None, ready=False, failure=self._failure())
        return status

    def _publish(self) -> None:
        now, status = self._loop.now(), self._compute()
        resources, held_back_by = MappingProxyType(status.resources), MappingProxyType(status.version_held_back_by)
        self._published = replace(status, resources=resources, version_held_back_by=held_back_by), now

    def _tick(self) -> None:
        self._publish()
        self._timer = self._loop.event_loop.call_later(PUBLISH_EVERY_S, self._loop.guarded(self._tick))

    # -- LoopObserver -------------------------------------------------------------------------------

    def before_turn_ends(self, now: int) -> None:
        """Publish at once the changes for which a thread may have waited, such as an election or a new member."""
        raft, applier, staging = self._loop.raft, self._loop.applier, self._server.staging
        announced = (
            raft.role,
            raft.current_term,
            raft.leader,
            raft.configuration,
            applier.last_applied >= raft.term_start_index,
            applier.stalled,
            staging and staging.version,
            self._server.directory.identity.released,
        )
        if announced != self._announced:
            self._announced = announced
            self._publish()

    def stopped(self) -> None:
        self._timer.cancel()
        self._publish()
