"""Checks that a healed cluster recovers within a bound and then stays stable.

A cluster has recovered when its leader is active, pending commands have finished, a new command succeeds, every member
has the whole log and the configuration is not joint. If only a majority was healed, it must first do that by itself,
and serve writes and reads. Only then does the operator replace the others.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

from ...base.units import MILLISECOND, SECOND
from ...outbox.dispatch.policy import OnDead
from ...outbox.state.backlog_limits import Limits
from ...outbox.state.command_state import CommandState
from ...outbox.state.loss_table import Lost
from ...outbox.state.record import TERMINAL
from ...outbox.state.runs import has_expired
from ..invariants.outbox.losses import missing_effects
from ..sim.registers import write
from ..sim.users.clients import Client
from ..sim.users.decisions import Decisions
from .operator import ALIVE_WITHIN_NS
lazy from ..sim.node import SimNode
lazy from ..sim.users.jobs import Job
lazy from ..sim.users.load import Load
lazy from ..sim.world import World
lazy from .stage import Stage

LEADER_WITHIN_NS = 40 * SECOND
"""The time allowed for a leader to become active. It leaves room for retried claims (2 s), slow calls (5 s) and
graceful shutdowns (3 s).
"""
LIMITS_FOR_NS = 20 * SECOND
"""How long backlog limits stay after healing. Commands in doubt and blocked lanes could fill a backlog for ever."""
PRIORITIES_SPREAD_NS = 10 * SECOND
"""The time for a changed priority to be reported, and for a transfer that has begun to end."""
POLL_NS = 100 * MILLISECOND
FRESH_KEY = "r-fresh"
"""A register that no other client uses."""


def lift_limits(world: World) -> None:
    for resource in world.resources.values():
        if resource.spec.dispatch.limits != Limits():
            resource.spec = resource.spec._replace(dispatch=replace(resource.spec.dispatch, limits=Limits()))
            for name in world.names:
                world.define(name, resource.name, resource.spec)


class Liveness:
    def __init__(self, world: World, stage: Stage, load: Load, nodes: int) -> None:
        self._nodes = nodes
        self.alive_ns = 0
        """Time from healing to full recovery."""
        self._world = world
        self._stage = stage
        self._load = load
        self._operator = Client(world, "healing operator")
        self._decisions = Decisions(world, self._operator)
        self._redo: Job | None = None
        self._used_all = False
        self._excused: list[str] = []
        """The members that are down for good, while the others have to serve without them."""

    # -- recovery -----------------------------------------------------------------------------------

    def check_recovery(self) -> None:
        """Run until the cluster has recovered. Raises :class:`Violation` on timeout."""
        world = self._world
        began_ns = world.now_ns
        self._excused = self._stage.lost_for_good
        world.later(LIMITS_FOR_NS, lift_limits, world)
        world.later(LEADER_WITHIN_NS // 2, self._stage.operator.put_back_directories)
        self._until(self._no_leader, LEADER_WITHIN_NS)
        self._load.stop()
        self._until(self._why_not_recovered)
        jobs = [Client(world, f"fresh-{name}").submit(f"fresh-{name}", resource=name) for name in world.resources]
        self._until(lambda: "" if all(job.ended_ns for job in jobs) else f"a fresh command stays open: {jobs}")
        if not all(job.done for job in jobs):
            raise world.violation(f"liveness: a fresh command was not done: {jobs}")
        self._used_all = True
        self._until(self._why_not_recovered)
        if self._excused:
            self._check_writes_and_reads()
            self._excused = []
            self._until(self._why_not_recovered)
        self.alive_ns = world.now_ns - began_ns
        self._stage.operator.reduce_to(self._nodes)
        self._until(self._why_not_recovered)
        self._stage.retire()
        world.note("alive")

    def _check_writes_and_reads(self) -> None:
        """A write to the application's machine must succeed, and a linearizable read on each survivor must see it."""
        stage, value = self._stage, -1
        self._require(stage.other_client().propose("fresh-write", write(FRESH_KEY, value)))
        for name in stage.members():
            if name not in self._excused:
                self._require(job := stage.other_client().read(FRESH_KEY, at=name))
                if job.value != value:
                    raise self._world.violation(f"liveness: a fresh write was not read: {job}")

    def _require(self, job: Job) -> None:
        self._until(lambda: "" if job.ended_ns else f"a fresh request stays open: {job}")
        if not job.done:
            raise self._world.violation(f"liveness: a fresh request was not done: {job}")

    def _until(self, problem: Callable[[], str], within_ns: int = ALIVE_WITHIN_NS) -> None:
        """Run until ``problem`` returns an empty string."""
        world = self._world
        end_ns = world.now_ns + within_ns
        while why := problem():
            if world.now_ns >= end_ns:
                raise world.violation(f"liveness: {why} {within_ns / SECOND:g} s after healing")
            world.run_for(POLL_NS)

    def _no_leader(self) -> str:
        leader = self._world.leader()
        if leader is None:
            return "nobody leads"
        if not leader.active:
            if leader.directory.identity.is_held and not self._excused:
                self._stage.operator.repair()  # The release of an old backup needs an upgrade, and so every member.
            return f"the leader {leader.name} is not active"
        return ""

    def _why_not_recovered(self) -> str:
        """Why the cluster has not recovered yet; empty if it has."""
        if not self._excused:
            self._stage.operator.repair()
        why = self._no_leader()
        if why:
            return why
        leader = self._world.leader()
        assert leader is not None
        if leader.directory.identity.is_held:
            return "the cluster is still held"
        for name in leader.applier.cluster.pauses:
            self._ask(leader, "resource.resume", name=name)
            return f"resource {name} is paused"
        if why := self._repair_lost_effects(leader):
            return why
        clients = (*self._load.clients, *self._stage.others, self._operator)
        wanted = [client.job for client in clients if client.job is not None]
        if wanted or not self._load.at_rest:
            self._resolve_cancelled(leader)
            return f"client requests are still pending: {wanted}"
        if self._stage.operator.busy:
            return "a membership change is in progress"
        configuration = leader.raft.committed_configuration()
        if configuration.is_joint or configuration != leader.raft.configuration:
            return f"the configuration {configuration} is not left"
        return self._not_caught_up(leader) or self._open_commands(leader) or self._open_submissions()

    def _repair_lost_effects(self, leader: SimNode) -> str:
        """Do what the finding says: execute the lost effects again, and give up those that this leaves out."""
        for name in sorted({name for lost, name, _ in leader.machine.losses.open if lost is Lost.EFFECT}):
            if self._operator.job is None:
                last, self._redo = self._redo, None
                if last and last.done and last.value["skipped"] and not last.value["redone"]:
                    self._ask(leader, "cluster.accept", name=last.parameters["resource"])
                else:
                    self._redo = self._operator.call("cluster.redo", at=leader.name, once=True, resource=name)
            return f"resource {name} lacks effects"
        unnamed = set(missing_effects(self._world, leader.machine)).difference(leader.machine.losses.by_id[Lost.EFFECT])
        # A resource that has gone back is noticed only once it is used.
        return f"these lost effects are not named: {sorted(unnamed)}" if unnamed and self._used_all else ""

    def _open_submissions(self) -> str:
        if self._world.database is not None and (rows := self._world.database.operation_ids()):
            if self._world.database.has_unnamed_rows:
                self._world.database.delete_refused()
            return f"rows are still in the table: {rows}"
        for client in self._stage.pipelining:
            if waiting := set(client.submitted).difference(self._stage.properties.ledger.first_index):
                client.replace_removed_endpoints(self._stage.members())
                return f"a client's commands are not committed: {sorted(waiting)}"
            if client.hang_up():
                return "a client is still connected"
        return ""

    def _ask(self, leader: SimNode, method: str, **parameters: Any) -> None:
        if self._operator.job is None:
            self._operator.call(method, at=leader.name, once=True, **parameters)

    def _resolve_cancelled(self, leader: SimNode) -> None:
        """A cancellation can leave a command in doubt in any lane, also ahead of a client that waits for its outcome.
        Only an operator can end that, unless the resource can be queried.
        """
        for name, resource in self._world.resources.items():
            for command in () if resource.spec.queryable else leader.machine.pending.get(name, {}).values():
                if command.state is CommandState.IN_DOUBT and command.cancel_ns and self._operator.job is None:
                    self._decisions.act_on(leader, command, 0)

    def _not_caught_up(self, leader: SimNode) -> str:
        last = leader.raft.log.last_index
        for name in leader.raft.configuration.members:
            node = self._world.hosts[name].node
            if name in self._excused:
                continue
            if node is None:
                return f"{name} is a member but is not running"
            if node.applier.last_applied < last or node.raft.log.last_index != last:
                return f"{name} has applied {node.applier.last_applied} of {last}"
            if why := node.applier.unavailable:
                return f"at {name}, {why}"
            # The version rises only while every member is connected.
            if node.driver and node.driver.version < self._world.machine_version and not self._excused:
                return f"the machine of {name} is still at version {node.driver.version}"
        return ""

    def _open_commands(self, leader: SimNode) -> str:
        """Describe one unfinished command, if any. Commands in doubt or in a blocked lane are ignored."""
        if leader.machine.index_queue:
            return "follow-ups wait for their index"
        for resource, pending in leader.machine.pending.items():
            policy = self._world.resources[resource].spec.dispatch if resource in self._world.resources else None
            blocks = policy is not None and policy.on_dead is OnDead.BLOCK
            dead = leader.machine.dead.get(resource, {}).values()
            doubtful, letters = set[str](), [letter for letter in dead if blocks and not has_expired(letter)]
            for operation in pending.values():
                ahead = (each for each in letters if each.lane_position < operation.lane_position)
                if operation.state is CommandState.IN_DOUBT or any(each.lane == operation.lane != "" for each in ahead):
                    doubtful.add(operation.lane)
                elif operation.state not in TERMINAL and (not operation.lane or operation.lane not in doubtful):
                    return f"{operation.operation_id} of {resource} is {operation.state.value}"
        return ""

    # -- stability ----------------------------------------------------------------------------------

    @contextmanager
    def without_priorities(self) -> Iterator[None]:
        """Turn priorities off within the block, for checks that need the leader to stay the same."""
        priorities = {host: host.priority for host in self._world.hosts.values() if host.priority}
        for host in priorities:
            host.priority = 0
        if priorities:
            self._world.run_for(PRIORITIES_SPREAD_NS)
            self._until(self._no_leader, LEADER_WITHIN_NS)
        yield
        for host, priority in priorities.items():
            host.priority = priority

    def check_stability(self, duration_ns: int) -> None:
        """Check that the leader changes only for a higher priority while there are no faults. Returns when idle."""
        world = self._world
        leader = world.leader()
        assert leader is not None
        term = leader.raft.current_term
        self._load.start()
        world.run_for(duration_ns)
        self._stage.wake_sleepers()
        self._load.stop()
        self._until(self._why_not_recovered)
        if world.has_lost(leader, term):
            raise world.violation(f"liveness: {leader.name} lost term {term} although nothing was wrong")
