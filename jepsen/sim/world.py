"""A simulated cluster: its machines, network and resources, and control over time and processes.

Only ``run_for``, ``run_until`` and ``elect`` advance time. Link faults are on ``world.network``, resource faults on
``world.resources[name]``, and disk and clock faults on ``world.hosts[name]``.
"""

import asyncio
from collections.abc import Callable, MutableMapping, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import count
from typing import Any, Self

from ...base.errors import CommittedConflict, FencepostError, StateDiverged, StateMiscounted, StorageError
from ...base.token import FencingToken
from ...base.units import MILLISECOND, SECOND
from ...outbox.state.codec import Command, Retention
from ...outbox.state.on_end import MACHINE, OnEndByEffect
from ...outbox.status import STALL_AFTER_NS
from ...raft.core.configuration import Change, Configuration
from ...raft.core.events import Role, RoleChange, Transition
from ...raft.core.level import SUPPORTED_LEVEL
from ...raft.core.options import Options
from ...raft.node.loop import RaftLoop
from ...testing.virtual.agenda import Agenda, Handle, ProcessEnded
from ...testing.virtual.clock import SimClock
from ...testing.virtual.violation import Violation
from .host import Host, Loss
from .members import Question
from .net.network import Network
from .node import CLUSTER_ID, SimNode
from .observer import Hooks, Observer
from .on_disk.model import DiskModel
from .process import Process
from .quiet import logging_to
from .registers import Registers
from .reports import Reports
from .resource import OutsideResource, ResourceCall, ResourceSpec
from .settings import DiskSettings, NetworkSettings
from .streams import stream
from .table import Database
from .trace import Trace
from .users.clients import Client

RUNAWAY = 2_000_000
"""A run fails as a message storm if one ``run_for`` or ``run_until`` exceeds this many events per virtual minute."""
CUT_OPERATIONS_MAX = 6
"""A kill interrupts a running write at a random disk operation, numbered from 1 to this limit. A write that needs fewer
operations than the chosen number completes.
"""


class World:
    """A simulated cluster, used as a context manager. ``nodes`` gives the names of the initial members, or their number
    (they are then ``n1``, ``n2``, ...). All nodes are down at first.
    """

    def __init__(
        self,
        seed: int,
        nodes: int | Sequence[str] = 3,
        *,
        options: Options | None = None,
        resources: Sequence[ResourceSpec] = (ResourceSpec(),),
        network: NetworkSettings | None = None,
        disk: DiskSettings | None = None,
        observers: Sequence[Observer] = (),
        retention: Retention = Retention(),  # noqa: B008 - immutable
        level: int = SUPPORTED_LEVEL,
        on_end: OnEndByEffect | None = None,
        application: Callable[[], Registers] = Registers,
        votes: bool = False,
        priorities: bool = False,
        source: bool = False,
        keep_rows: bool = False,
        stall_after_ns: int = STALL_AFTER_NS,
    ) -> None:
        self.stall_after_ns = stall_after_ns
        self.application = application
        """Makes a node's state machine for plain proposals."""
        self.on_disk = application is DiskModel
        self.votes = votes
        """Whether the results of a machine on disk wait for votes."""
        self.priorities = priorities
        """Whether most machines get a random priority."""
        self.machine_version = 1
        """The version of the machine on disk in each process that starts from now on."""
        self.retention = retention
        self.on_end = on_end or {}
        self.enqueues = any(each.resource == MACHINE for each in self.on_end.values())
        """Whether the state machine enqueues commands and gets their endings."""
        self.level = level
        """The feature level with which a new cluster starts."""
        self.incarnation = 1
        self.wrong_disks = False
        """Whether the nodes begin on empty disks or older copies, after another log has used source and resources."""
        self.seed = seed
        self.options = options or Options()
        self.disk_settings = disk or DiskSettings()
        self.agenda = Agenda()
        self.trace = Trace()
        self.hooks = Hooks(self.fail)
        self.hooks.on_resource.append(self._resource_called)
        for observer in observers:
            self.hooks.add(observer)
        self.outside = Process(self.agenda, SimClock(self.agenda)).loop
        """The thread for events outside the nodes."""
        self.names: list[str] = []
        """All nodes, members or not."""
        self.network = Network(
            self.outside, stream(seed, "network"), self.hooks, network or NetworkSettings(), self.names
        )
        self.newest_token = FencingToken(0, 0)
        """The token of the latest leader elected."""
        self.leaders: dict[int, str] = {}
        """The leader of each term."""
        self._winners: dict[int, SimNode] = {}
        """The process that has last won each term. After a recovery, terms may be used again."""
        self.resources = {
            spec.name: OutsideResource(
                spec,
                self.outside,
                stream(seed, f"resource {spec.name}"),
                self.hooks,
                cluster_id=CLUSTER_ID,
                newest_token=lambda: self.newest_token,
            )
            for spec in resources
        }
        self.database = (
            Database(stream(seed, "database"), SimClock(self.agenda).time_ns, keep_rows=keep_rows) if source else None
        )
        """The outbox table that every node has as its source, if any."""
        if self.database:
            self.database.on_stamp = partial(self.hooks.call, self.hooks.on_stamp, self.database)
        self.submitted: dict[str, Command] = {}
        """The commands of rows and of pipelining clients, by operation id and in the order of submission."""
        self.reports = Reports()
        self.hosts: dict[str, Host] = {}
        self.refused_copies: list[tuple[SimNode, SimNode]] = []
        """Each process that was refused with ``DIRECTORY_COPIED``, and the one that refused it."""
        self.clients_cut: dict[str, None] = {}
        """Nodes that are partitioned from all clients."""
        self._failure: BaseException | None = None
        self._stack = ExitStack()
        self.next_request_id = count(1).__next__
        self._clients = 0
        self.first_members = tuple([f"n{n}" for n in range(1, nodes + 1)] if isinstance(nodes, int) else nodes)
        for name in self.first_members:
            self.add_node(name)

    def __enter__(self) -> Self:
        self._stack.enter_context(logging_to(self._logged))
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.up():
            node.process.kill()
        self._stack.close()

    def at_exit(self, callback: Callable[[], None]) -> None:
        self._stack.callback(callback)

    # -- time ---------------------------------------------------------------------------------------

    @property
    def now_ns(self) -> int:
        return self.agenda.now_ns

    def run_for(self, duration_ns: int) -> None:
        """Advance time. Any error is raised as a :class:`Violation`."""
        self._run(duration_ns, None)

    def run_until(
        self, holds: Callable[[], object], *, within_ns: int = 30 * SECOND, what: str = "the condition"
    ) -> None:
        """Advance time until ``holds()``, which is checked after every event."""
        if not self._run(within_ns, holds):
            raise self.violation(f"timed out after {within_ns / SECOND:g} s waiting for {what}")

    def _run(self, duration_ns: int, holds: Callable[[], object] | None) -> bool:
        before = self.agenda.last_order
        try:
            held = self.agenda.run_to(self.agenda.now_ns + duration_ns, holds)
        except Exception as error:
            cause = self._failure or error
            raise self.violation(f"{type(cause).__name__}: {cause}") from cause
        events = self.agenda.last_order - before
        if events > RUNAWAY * max(1, duration_ns // (60 * SECOND)):
            raise self.violation(f"{events} events in {duration_ns / SECOND:g} s")
        return held

    def later(self, delay_ns: int, action: Callable[..., object], *arguments: Any) -> None:
        self.outside.call_after_ns(delay_ns, action, *arguments)

    def violation(self, what: str) -> Violation:
        """An error with the seed and the last events."""
        head = f"seed {self.seed}, at {self.now_ns / MILLISECOND:.6f} ms: {what}"
        return Violation(f"{head}\n{self.trace.story()}\n{head}")

    def note(self, *what: object) -> None:
        """Add a line to the trace."""
        self.trace.note(self.now_ns, "--", *what)

    # -- nodes --------------------------------------------------------------------------------------

    def up(self) -> list[SimNode]:
        """All live processes, including paused ones."""
        return [host.node for host in self.hosts.values() if host.node is not None]

    def node(self, name: str) -> SimNode:
        node = self.hosts[name].node
        if node is None:
            raise AssertionError(f"{name} is down")
        return node

    def define(self, name: str, resource: str, spec: ResourceSpec | None) -> None:
        """Edit or remove a resource's definition in one node's file, and reload the file if the node is running."""
        host = self.hosts[name]
        host.file[resource] = spec
        if host.node is not None:
            host.node.reload(resource)

    # -- reports from nodes and resources -----------------------------------------------------------

    def roles_changed(self, node: SimNode, changes: list[RoleChange]) -> None:
        for change in changes:
            if change.role is Role.LEADER:
                self.leaders.setdefault(change.term, node.name)
                self._winners[change.term] = node
                token = FencingToken(node.directory.incarnation, change.term)
                self.newest_token = max(self.newest_token, token)
            for hook in self.hooks.on_role:
                hook(node, change)

    def _resource_called(self, call: ResourceCall) -> None:
        accepted = sum(1 for each in call.attempts if each.outcome is not None)
        self.trace.mix(call.time_ns, -4, call.token.term, call.number, accepted)
        self.trace.tell(
            call.time_ns, call.node, "calls", call.resource, call.kind, call.token,
            [each.operation_id for each in call.attempts], call.decision, "zombie" if call.zombie else "",
        )  # fmt: skip

    def _logged(self, level: str, event: MutableMapping[str, Any]) -> None:
        running = next((node.name for node in self.up() if node.process.loop is asyncio._get_running_loop()), "--")
        error = event.pop("exc_info", None)
        if event.get("event") == "directory_copied" and (copy := self.hosts[event["peer"]].node):
            self.refused_copies += [(copy, node) for node in self.up() if node.name == running]
        self.trace.tell(self.now_ns, running, f"logs {level}:", *(f"{key}={value}" for key, value in event.items()))
        if isinstance(error, BaseException):
            self.trace.tell(self.now_ns, running, f"{error!r}")

    def fail(self, error: BaseException) -> None:
        """End the run with this error, even if the node in which it was raised catches it."""
        if self._failure is None:
            self._failure = error
            self.agenda.ready.appendleft(Handle(self.outside, _raise, (error,)))

    def check_exit(self, node: SimNode, error: BaseException) -> None:
        """Fail the run if a node exited with an error that no injected fault explains."""
        cause = error.__cause__
        broken_writer = isinstance(error, StorageError) and cause and not isinstance(cause, OSError | FencepostError)
        never = isinstance(error, CommittedConflict | StateDiverged | StateMiscounted)
        if broken_writer or never or not isinstance(error, FencepostError):
            raise self.violation(f"{node.name} ended with {type(error).__name__}: {error}") from error

    # -- startup ------------------------------------------------------------------------------------

    def start(self, name: str, *, after_ns: int = -1, cut_at: int = 0, power: bool = False) -> None:
        """Start a node unless it is running, after ``after_ns`` (default: a random startup time).

        If ``cut_at`` is set, the node is killed at the disk operation with that number during its startup. With
        ``power``, it loses power there.
        """
        host = self.hosts[name]
        host.starting += 1
        settings = self.disk_settings
        delay_ns = host.chance.randint(settings.start_min_ns, settings.start_max_ns) if after_ns < 0 else after_ns
        self.outside.call_after_ns(delay_ns, self._boot, host, host.starting, cut_at, power)

    def _boot(self, host: Host, starting: int, cut_at: int, power: bool) -> None:
        if host.node is not None or starting != host.starting:
            return
        process = Process(self.agenda, host.clock())
        if cut_at:
            host.disk.end_at(cut_at, process.kill)
        asyncio._set_running_loop(process.loop)
        try:
            node = SimNode(self, host, process)
        except ProcessEnded:
            self._ended(host, "cut off while it started", Loss.TORN if power else Loss.NOTHING)
            return
        except StateMiscounted as error:  # Disk damage cannot cause this.
            raise self.violation(f"{host.name} cannot start: {error.message}") from error
        except FencepostError as error:
            process.kill()
            host.refused = error
            self._ended(host, f"refused to start: {error.code}: {error.message}")
            return
        host.disk.cancel_end()
        host.refused = None
        host.node = node
        raft = node.raft
        state = ("term", raft.current_term, "log to", raft.log.last_index, "committed", raft.commit_index)
        self.trace.note(self.now_ns, host.name, "started: boot", node.boot, *state)
        node.loop.failed.add_done_callback(lambda failed: self._exits(node, failed.result()))
        for hook in self.hooks.node_started:
            hook(node)
        node.start()

    # -- crashes and exits --------------------------------------------------------------------------

    def kill(self, name: str, *, cut_at: int = 0) -> None:
        """SIGKILL. Unsynced data survives. A running write stops at disk operation ``cut_at`` (default: random)."""
        self._crash(self.hosts[name], "killed", Loss.NOTHING, cut_at)

    def cut_power(self, name: str, *, cut_at: int = 0, torn: bool = True) -> None:
        """Like :meth:`kill`, but unsynced data is lost. With ``torn``, some unsynced sectors and directory changes
        survive.
        """
        self._crash(self.hosts[name], "lost power", Loss.TORN if torn else Loss.UNSYNCED, cut_at)

    def cut_at_operation(self, name: str, nth: int, *, power: bool = False) -> None:
        """Kill the process at its nth disk operation from now."""
        host = self.hosts[name]
        node = self.node(name)

        def end() -> None:
            node.process.kill(silent=power)
            self.outside.call_soon(ended)  # Clean up after the interrupted callback has unwound.

        def ended() -> None:
            if host.node is node:
                why, loss = ("lost power", Loss.TORN) if power else ("killed", Loss.NOTHING)
                self._ended(host, f"{why} in a write", loss)

        host.disk.end_at(nth, end)

    def _crash(self, host: Host, why: str, loss: Loss, cut_at: int) -> None:
        host.starting += 1
        if host.node is None:
            host.crash_disk(loss)
            return
        host.node.process.kill(silent=loss is not Loss.NOTHING)
        for worker in host.node.disk_workers:
            if worker.busy:
                host.disk.end_at(cut_at or host.chance.randint(1, CUT_OPERATIONS_MAX), lambda: None)
                worker.cut_off()
        self._ended(host, why, loss)

    def _ended(self, host: Host, why: str, loss: Loss = Loss.NOTHING) -> None:
        """Clean up after an exit or a failed start."""
        host.crash_disk(loss)
        node, host.node = host.node, None
        host.ends.append((self.now_ns, why))
        self.trace.note(self.now_ns, host.name, why)
        if node is not None:
            self.network.dialling.left(node.transport, told=loss is Loss.NOTHING)
            for hook in self.hooks.node_ended:
                hook(node, why)

    def _exits(self, node: SimNode, error: BaseException) -> None:
        """Exit after a fatal error, as the real process does."""
        if node.host.node is node:
            self.check_exit(node, error)
            self._shut_down(node, f"exited: {getattr(error, 'code', type(error).__name__)}: {error}")

    def _shut_down(self, node: SimNode, why: str) -> None:
        if node.host.node is node:
            node.loop.stop()
            node.process.kill()
            node.writer.close()
            node.directory.close()
            self._ended(node.host, why)

    def lose_cluster(self) -> None:
        """Destroy every process and disk. Calls on their way to resources still arrive."""
        self.note("the cluster is lost")
        for name, host in self.hosts.items():
            self.kill(name)
            host.disk.wipe()
            host.voters, host.refused = (), None
        self.network.forget_stale()
        self.incarnation += 1

    # -- signals and delays -------------------------------------------------------------------------

    def stop(self, name: str) -> None:
        """SIGTERM: drain, hand over leadership and exit."""
        node = self.node(name)

        async def end() -> None:
            await node.drain()
            self.outside.call_soon(self._shut_down, node, "stopped")

        node.process.loop.call_soon(lambda: node.process.loop.create_task(end()))

    def pause(self, name: str, duration_ns: int = 0) -> None:
        """SIGSTOP, followed by SIGCONT if a duration is given."""
        node = self.node(name)
        self.trace.note(self.now_ns, name, "paused")
        node.process.pause()
        self.network.dialling.stopped(name)
        if duration_ns:
            self.outside.call_after_ns(duration_ns, self._resume, node)

    def resume(self, name: str) -> None:
        """SIGCONT."""
        self._resume(self.node(name))

    def _resume(self, node: SimNode) -> None:
        if node.process.paused and node.up:
            self.trace.note(self.now_ns, node.name, "resumed")
            node.process.resume()

    def block(self, name: str, duration_ns: int) -> None:
        """Block the node's main thread; its other threads continue."""
        self.trace.note(self.now_ns, name, "loop blocked for", duration_ns)
        self.node(name).process.loop.block(duration_ns)

    def block_effects(self, name: str, duration_ns: int) -> None:
        """Block the effects thread, as a blocking handler would."""
        self.trace.note(self.now_ns, name, "effects blocked for", duration_ns)
        self.node(name).effects_thread.block(duration_ns)

    def slow_down(self, name: str, cost_ns: int) -> None:
        """Make every callback of the main thread take ``cost_ns``; 0 restores full speed."""
        self.trace.note(self.now_ns, name, "every callback takes", cost_ns)
        self.node(name).process.loop.slow_down(cost_ns)

    def when_effect_in_flight(self, name: str, action: Callable[[], object], *, within_ns: int) -> None:
        """Run ``action`` as soon as the node has an effect in flight, if that happens within ``within_ns``."""
        node = self.node(name)
        if any(resource.under_way for resource in node.resources.values()):
            action()
            return
        end_ns = self.now_ns + within_ns
        hooks = self.hooks.on_effect

        def hook(source: str, resource: str, token: FencingToken) -> None:
            if source == name or self.now_ns > end_ns:
                hooks.remove(hook)
                if source == name and self.now_ns <= end_ns:
                    # Defer ``action``, so that it does not interrupt the node's callback.
                    self.outside.call_soon(action)

        hooks.append(hook)

    # -- disks --------------------------------------------------------------------------------------

    def hang_syncs(self, name: str) -> None:
        """Make syncs that start from now on hang until :meth:`resume_syncs`."""
        self.hosts[name].syncs_hang = True

    def resume_syncs(self, name: str) -> None:
        host = self.hosts[name]
        host.syncs_hang = False
        if host.node is not None:
            for worker in host.node.disk_workers:
                worker.go_on()

    # -- members ------------------------------------------------------------------------------------

    def add_node(self, name: str) -> None:
        """Add a machine with an empty disk. Unless it is an initial member, its node waits to join the cluster."""
        assert name not in self.hosts, f"node id {name} is already taken"
        self.names.append(name)
        voters = self.first_members if name in self.first_members else ()
        chance = stream(self.seed, f"machine {name}")
        self.hosts[name] = Host(name, len(self.names), voters, self.agenda, chance, self.disk_settings)
        if self.priorities:
            self.hosts[name].priority = max(stream(self.seed, f"priority of {name}").randint(-25, 100), 0)

    def change_members(self, *changes: Change, at: str = "", transition: Transition = Transition.AUTO) -> Question:
        """Request a membership change at a node, by default the leader. Without ``changes``, ask to leave a joint
        configuration.
        """
        return self._ask(at, lambda loop, sink: loop.change_configuration(changes, sink, transition=transition))

    def transfer(self, target: str = "", *, at: str = "") -> Question:
        """Request a leadership transfer, by default from the leader to its most up-to-date follower."""
        return self._ask(at, lambda loop, sink: loop.transfer_leadership(target, sink))

    def campaign(self, name: str) -> None:
        node = self.node(name)
        node.process.loop.call_soon(node.loop.campaign)

    def step_down(self, name: str) -> None:
        node = self.node(name)
        node.process.loop.call_soon(node.loop.step_down, "operator request")

    def _ask(self, at: str, ask: Callable[[RaftLoop, Question], None]) -> Question:
        node = self.node(at) if at else self.leader()
        if node is None:
            raise AssertionError("there is no leader to ask")
        question = Question(self.now_ns)
        node.process.at_death(question.died)
        node.process.loop.call_soon(ask, node.loop, question)
        return question

    def start_all(self) -> None:
        for name in self.names:
            if self.hosts[name].node is None:
                self.start(name)

    def leader(self) -> SimNode | None:
        """The running, unpaused leader with the highest term, even if it is cut off from its peers."""
        leaders = [node for node in self.up() if node.running and node.raft.role is Role.LEADER]
        return max(leaders, key=lambda node: node.raft.current_term, default=None)

    def has_lost(self, leader: SimNode, term: int) -> bool:
        """Whether ``leader`` has lost ``term``, other than by transfers to nodes of ever higher priority."""
        while leader.raft.current_term > term and (winner := self._winners.get(term + 1)):
            if winner.host.priority <= leader.host.priority:
                break
            leader, term = winner, term + 1
        return self.leader() is not leader or leader.raft.current_term != term

    def elect(self, *, within_ns: int = 60 * SECOND) -> SimNode:
        """Run until a leader has claimed every resource."""
        self.run_until(lambda: (node := self.leader()) and node.active, within_ns=within_ns, what="an active leader")
        leader = self.leader()
        assert leader is not None
        return leader

    def configuration(self) -> Configuration:
        """The committed configuration of the leader, or else of the node with the highest commit index."""
        nodes = self.up()
        if not nodes:
            raise AssertionError("no node is running")
        knows = self.leader() or max(nodes, key=lambda node: (node.raft.commit_index, node.name))
        return knows.raft.committed_configuration()

    def members(self) -> list[SimNode]:
        """The live processes of voters and learners."""
        members = self.configuration().members
        return [node for node in self.up() if node.name in members]

    def settled(self) -> bool:
        """Whether all live members have applied their whole logs, up to the same index."""
        nodes = self.members()
        ends = {node.raft.log.last_index for node in nodes} | {node.applier.last_applied for node in nodes}
        return len(ends) == 1

    def state_hashes(self) -> dict[str, str]:
        return {node.name: node.state_hash() for node in self.members()}

    # -- clients ------------------------------------------------------------------------------------

    def client(self, name: str = "") -> Client:
        self._clients += 1
        return Client(self, name or f"c{self._clients}")

    def cut_clients(self, name: str) -> None:
        self.clients_cut[name] = None

    def mend_clients(self, name: str) -> None:
        self.clients_cut.pop(name, None)


def _raise(error: BaseException) -> None:
    raise error
