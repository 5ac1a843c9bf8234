"""Operations that faults use to select targets, disrupt a world and heal it."""

from collections import Counter
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

from ...base.units import MILLISECOND, SECOND
from ...outbox.requests import Wait
from ...raft.core.events import Role, RoleChange
from ...testing.virtual.files.disk import SimDisk
from ..invariants import DiskFate, Properties, all_properties
from ..invariants.outbox.rows import NoFalseAlarm
from ..invariants.outbox.stalls import StallsAreReported
from ..invariants.outbox.waiting import BoundedWait, HonestHealth
from ..sim.streams import stream
from ..sim.users.clients import Client
from ..sim.users.pipelining import PipeliningClient
from .contenders import Contenders
from .damage import clear_faults, rot_somewhere
from .fault_checks import FaultChecks
from .operator import Operator
from .recovering import delete_executed_rows, set_clocks, shown_lead_ns, to_resubmit
from .releasing import Releaser
from .subscribers import Subscribers
from .tally import Tally
lazy from ..sim.node import SimNode
lazy from ..sim.resource import OutsideResource
lazy from ..sim.world import World
lazy from .disaster import Disaster

Links = list[tuple[str, str]]
SUPERVISOR_EVERY_NS = 700 * MILLISECOND
REFUSALS_MAX = 3
"""After this many failed starts, a node is no longer restarted, and the simulated operator has to replace it."""
IN_FLIGHT_WITHIN_NS = 5 * SECOND
HOLD_NS_MAX = 3 * SECOND
"""The operator of a recovered cluster waits at most this long before asking for the release."""


def between(one: list[str], other: list[str]) -> Links:
    """The links between two groups, in both directions."""
    return [(a, b) for a in one for b in other] + [(b, a) for a in one for b in other]


class Stage:
    """The interface through which faults act on a simulated world. ``happened`` counts the faults by kind. Methods act
    at once unless they take a delay.
    """

    def __init__(self, world: World, previous: Stage | None = None) -> None:
        """If the cluster was lost and recovered, ``previous`` is the old cluster's ``Stage``. The new one takes over
        its fault counts and its property checks.
        """
        self.world = world
        self.happened: Counter[str] = previous.happened if previous else Counter()
        self.operator = Operator(self)
        self.contenders = Contenders(world, self.happened)
        self.fault_checks = FaultChecks(self)
        self.over = False
        """True once the fault phase has ended. Actions scheduled with ``later`` are then skipped."""
        self.damaged: dict[str, None] = {}
        """Nodes with permanently damaged disks. The undamaged nodes always form a quorum."""
        self.properties: Properties = previous.properties if previous else all_properties(world)
        self.tally: Tally = previous.tally if previous else Tally(self.properties.ledger)
        if previous is None:
            self.properties.add(self.tally)
            for kind in (BoundedWait, HonestHealth, StallsAreReported, NoFalseAlarm):
                self.properties.add(kind(self.properties.ledger))
        world.hooks.add(self.fault_checks)
        self.subscribers: Subscribers = previous.subscribers if previous else Subscribers(world)
        self.disaster: Disaster | None = None
        self.finales: list[Callable[[], None]] = []
        """Faults that run the world by themselves once the fault phase has ended. Only the last of them happens,
        unless the plan's setting ``finales`` asks for more. The last may set ``disaster``.
        """
        self.others: list[Client] = previous.others if previous else []
        """Clients that faults created, each for a single job."""
        self.pipelining: list[PipeliningClient] = []
        self.sleepers: list[Client] = []
        """Clients that missed an answer, and retry only at the end of the run."""
        self.rolled_back: dict[str, SimDisk] = {}
        """Nodes whose data directory was replaced by an old copy, with the latest disk that they had. Each time such
        a node starts, the leader detects its lost entries and stops it. The operator must therefore replace the node.
        """
        self.wiped: dict[str, tuple[str, ...]] = {}
        """For each node whose directory was wiped, the peers that knew its previous identity."""
        self.lost_for_good: list[str] = []
        """The nodes that are left down when the others are healed."""
        self._base = world.network.settings
        self._network_faults: dict[object, dict[str, Any]] = {}
        self._held: dict[str, None] = {}
        """Nodes that a fault keeps down."""
        self._ids: Counter[str] = previous._ids if previous else Counter()
        self._refusals: Counter[str] = Counter()
        self._supervising = False
        self._lead_ns = 0
        """The furthest that the monitoring has seen cluster time ahead of true time."""
        self._destroyed: set[str] = set()
        """Nodes that belonged to a lost cluster and are not part of the recovered cluster."""

    # -- targets ------------------------------------------------------------------------------------

    def target(self, role: str, pick: int) -> str | None:
        """The running node that ``role`` and ``pick`` select, if any."""
        leader = self.world.leader()
        if role == "leader" and leader is not None:
            return leader.name
        names = [node.name for node in self.world.up() if node.running]
        if role == "follower" and leader is not None:
            names = [name for name in names if name != leader.name]
        return names[pick % len(names)] if names else None

    def members(self) -> tuple[str, ...]:
        """The members according to the leader, or else to the most up-to-date running node."""
        leader = self.world.leader()
        nodes = [leader] if leader is not None else self.world.up()
        newest = max(nodes, key=lambda node: (node.raft.current_term, node.raft.commit_index), default=None)
        return newest.raft.configuration.members if newest is not None else tuple(self.world.names)

    def shuffled(self, pick: int) -> list[str]:
        names = sorted(self.members())
        Random(pick).shuffle(names)
        return names

    def two_groups(self, pick: int) -> tuple[list[str], list[str]]:
        """Split the members into two non-empty groups."""
        names = self.shuffled(pick)
        size = 1 + pick % max(1, len(names) - 1)
        return names[:size], names[size:]

    def old_and_new(self) -> tuple[list[str], list[str]]:
        """Split the members into two groups: a majority of the old voters, and all others. In a joint configuration, a
        buggy implementation could mistake either group for a quorum.
        """
        leader = self.world.leader()
        configuration = leader.raft.configuration if leader is not None else self.world.configuration()
        old = configuration.outgoing or configuration.voters
        going = [name for name in old if name not in configuration.voters]
        size = len(old) // 2 + 1
        one = [*going, *(name for name in old if name not in going)][:size]
        return one, [name for name in configuration.members if name not in one]

    def resource(self, which: int) -> OutsideResource:
        resources = list(self.world.resources.values())
        return resources[which % len(resources)]

    # -- timing -------------------------------------------------------------------------------------

    def later(self, delay_ns: int, action: Callable[..., object], *arguments: Any) -> None:
        """Schedule an action, which is skipped if the fault phase has ended."""
        self.world.later(delay_ns, self._unless_over, action, arguments)

    def _unless_over(self, action: Callable[..., object], arguments: tuple[Any, ...]) -> None:
        if not self.over:
            action(*arguments)

    def when_effect_in_flight(
        self, kind: str, act: Callable[[str], object], *, within_ns: int = IN_FLIGHT_WITHIN_NS
    ) -> bool:
        """Call ``act`` on the leader when the leader next has an effect in flight.

        Always returns False, which tells the caller not to count the fault yet. The fault is counted when ``act`` runs.
        """
        leader = self.world.leader()
        if leader is None:
            return False

        def found() -> None:
            if not self.over and leader.running:
                self.happened[kind] += 1
                act(leader.name)

        self.world.when_effect_in_flight(leader.name, found, within_ns=within_ns)
        return False

    def at_elections(self, for_ns: int, act: Callable[[], object]) -> None:
        """Call ``act`` right after each election in the next ``for_ns``."""
        end_ns = self.world.now_ns + for_ns

        def look(node: SimNode, change: RoleChange) -> None:
            if change.role is Role.LEADER and self.world.now_ns <= end_ns and not self.over:
                self.world.outside.call_soon(act)

        self.world.hooks.on_role.append(look)

    def at_joint(self, delay_ns: int, act: Callable[..., object], *arguments: Any) -> None:
        """Call ``act`` ``delay_ns`` after a leader next appends a joint configuration."""
        self.tally.at_joint.append(partial(self.later, delay_ns, act, *arguments))

    def read_at(self, name: str) -> None:
        """Start a linearizable read from a new client, which tries this node first."""
        number = len(self.others)
        if self.world.hosts[name].node is not None:
            self.other_client().read(f"{'rl'[number % 2]}{number // 2 % 2}", at=name)

    def submit_at(self, name: str, resource: str, lane: str, operation_id: str = "") -> None:
        """Submit a command from a new client, which tries this node first and waits for the commit."""
        if self.world.hosts[name].node is not None:
            self.other_client().submit(
                operation_id or self.new_id(), resource=resource, lane=lane, wait=Wait.COMMITTED, at=name
            )

    def new_id(self) -> str:
        name = f"other-{len(self.others)}"
        self._ids[name] += 1
        return name if self._ids[name] == 1 else f"{name}.{self._ids[name]}"

    def other_client(self) -> Client:
        client = Client(self.world, f"other{len(self.others)}")
        self.others.append(client)
        return client

    def pipelining_client(self) -> PipeliningClient:
        client = PipeliningClient(self.world, self.new_id())  # type: ignore[abstract]  # As for any SimLoop.
        self.pipelining.append(client)
        return client

    def wake_sleepers(self) -> None:
        for client in self.sleepers:
            self.others.append(client)
            client.wake()

    # -- links --------------------------------------------------------------------------------------

    def links_of(self, name: str) -> Links:
        return between([name], [other for other in self.world.names if other != name])

    def cut(self, links: Links) -> None:
        for source, to in links:
            self.world.network.cut(source, to)

    def mend(self, links: Links) -> None:
        for source, to in links:
            self.world.network.mend(source, to)

    def cut_for(self, for_ns: int, links: Links) -> bool:
        self.cut(links)
        self.later(for_ns, self.mend, links)
        return bool(links)

    def degrade_network(self, for_ns: int, **settings: Any) -> None:
        """Change network settings for a while. If two such faults overlap, the later fault's settings apply."""
        key = object()
        self._set_network_fault(key, settings)
        self.later(for_ns, self._set_network_fault, key, {})

    def _set_network_fault(self, key: object, settings: dict[str, Any]) -> None:
        self._network_faults[key] = settings
        merged = {name: value for each in self._network_faults.values() for name, value in each.items()}
        self.world.network.settings = self._base._replace(**merged)

    # -- resources ----------------------------------------------------------------------------------

    def slow_resource(self, resource: OutsideResource, for_ns: int, **settings: Any) -> None:
        resource.settings = resource.spec.settings._replace(**settings)
        self.later(for_ns, self.reset_resource_latency)

    def reset_resource_latency(self) -> None:
        for resource in self.world.resources.values():
            resource.settings = resource.spec.settings
            if self.over:  # A healthy resource never delays a call long enough for the call to time out.
                resource.settings = resource.settings._replace(tail_max_ns=self.world.options.heartbeat_interval)

    # -- processes ----------------------------------------------------------------------------------

    def end(self, name: str, for_ns: int | None, how: Callable[[str], None]) -> bool:
        """End a node's process and restart it after ``for_ns``; None leaves the restart to the caller."""
        if self.world.hosts[name].node is None:
            return False
        self._held[name] = None
        how(name)
        if for_ns is not None:
            self.later(for_ns, self.start, name)
        return True

    def end_all(self, for_ns: int, how: Callable[[str], None]) -> bool:
        nodes = self.world.up()
        for place, node in enumerate(nodes, 1):
            self.end(node.name, for_ns * place // len(nodes), how)
        return bool(nodes)

    def start(self, name: str, cut_at: int = 0, power: bool = False) -> None:
        """Start a node. ``cut_at`` and ``power`` interrupt the start, as in ``World.start``; the node is then restarted
        later.
        """
        self._held.pop(name, None)
        if self.world.hosts[name].node is None:
            self.world.start(name, cut_at=cut_at, power=power)

    def hold(self, name: str) -> None:
        """Kill a node, also if it is only about to start, and keep it down until :meth:`release`."""
        self._held[name] = None
        self.world.kill(name)

    def release(self) -> None:
        self._held.clear()

    def campaign(self, name: str) -> None:
        if self.world.hosts[name].node is not None:
            self.world.campaign(name)

    @staticmethod
    def restore_speed(node: SimNode) -> None:
        if node.up:
            node.process.loop.slow_down(0)

    def supervise(self) -> None:
        """Start periodically restarting nodes that have exited."""
        if not self._supervising:
            self._supervising = True
            self._restart_stopped()

    def _restart_stopped(self) -> None:
        if not self._supervising:
            return
        self.fault_checks.check_outsiders()
        self._monitor()
        for host in self.world.hosts.values():
            if host.node is None and host.name not in self._held and not self.is_off(host.name):
                if host.refused is not None and host.name in self.damaged:
                    self._refusals[host.name] += 1
                self.world.start(host.name)
        self.world.later(SUPERVISOR_EVERY_NS, self._restart_stopped)

    def _monitor(self) -> None:
        self._lead_ns = max(self._lead_ns, shown_lead_ns(self.world))

    def given_up(self, name: str) -> bool:
        """Whether the node has repeatedly refused to start on its damaged disk."""
        return self._refusals[name] >= REFUSALS_MAX

    def is_off(self, name: str) -> bool:
        gone = (self.operator.absent, self._destroyed, self.lost_for_good)
        return any(name in names for names in gone) or self.given_up(name)

    def retire(self) -> None:
        """Stop restarting nodes that exit, and kill the nodes that are no longer members."""
        self._supervising = False
        members = self.members()
        for node in self.world.up():
            if node.name not in members:
                self.world.kill(node.name)

    # -- disks --------------------------------------------------------------------------------------

    def may_damage(self, name: str) -> bool:
        """Whether this node's disk may be damaged. The nodes with intact disks must still be a quorum afterwards, in
        every configuration that any node has.
        """
        # A member that is down may be the only one that has a change of the membership, and will come back with it.
        seen = self.properties.ledger.nodes
        members = [each for each in self.members() if each not in self.operator.absent]
        if name in self.damaged or self.operator.busy or any(each not in seen for each in members):
            return False
        if any(seen[each].raft.is_founding for each in members) and not self.properties.ledger.leaderships:
            return False  # The first election needs every voter.
        changing = [raft for each in members if (raft := seen[each].raft).configuration_index > raft.commit_index]
        configurations = [raft.configuration for raft in (*changing, *(node.raft for node in self.world.up()))]
        parts = [part for each in configurations for part in (each.voters, each.outgoing) if part]
        damaged = {*self.damaged, name}
        return all(len(damaged.intersection(part)) <= (len(part) - 1) // 2 for part in parts)

    def rot(self, name: str, place: int, mask: int) -> bool:
        """Damage one synced byte.

        The log's last record is spared, because damage there would look like a torn write.
        """
        done = rot_somewhere(self.world.hosts[name].disk, place, mask)
        if done:
            if name in self.properties.ledger.nodes:
                self.fault_checks.damaged(name, self.properties.ledger.nodes[name].disk)
            self.properties.disk_changed(name, DiskFate.DAMAGED)
            self.damaged[name] = None
        return done

    def known_to_all(self, name: str) -> bool:
        """Whether all other members know this node's instance id, and so would reject a wiped disk."""
        nodes = {node.name: node for node in self.world.up()}
        return all(
            other in nodes and name in nodes[other].directory.known_instances()
            for other in self.members()
            if other != name
        )

    def lose_directory(self, name: str) -> None:
        self.world.hosts[name].disk.wipe()
        self.fault_checks.replaced(name)
        self.properties.disk_changed(name, DiskFate.LOST)
        self.damaged[name] = None
        self.wiped[name] = tuple(other for other in self.members() if other != name)

    def is_lost(self, name: str) -> bool:
        """Whether the node must be removed, because its disk is wiped, rolled back or corrupt, or because it never
        started or will never return.
        """
        gone = (self.wiped, self.rolled_back, self.operator.absent, self.lost_for_good)
        return any(name in names for names in gone) or self.given_up(name)

    def restore_directory(self, name: str, copy: SimDisk, down_ns: int) -> None:
        if not self.is_redundant(name):
            return
        self.happened["disk.old-copy"] += 1
        host, committed = self.world.hosts[name], max(node.raft.commit_index for node in self.world.up())
        # A node may have caught up after an earlier rollback. Its directory is then the latest one again.
        is_latest = name not in self.rolled_back or (host.node and host.node.raft.commit_index == committed)
        self.end(name, None, self.world.kill)
        if is_latest:
            self.rolled_back[name] = host.disk.copy()
        self.swap_disk(name, copy)
        self.wiped.pop(name, None)  # If the disk had been wiped, the copy brings back the identity that its peers know.
        self.later(down_ns, self.start, name)

    def swap_disk(self, name: str, copy: SimDisk) -> None:
        self.world.hosts[name].disk.restore(copy)
        self.fault_checks.replaced(name)
        self.properties.disk_changed(name, DiskFate.RESTORED)

    def is_redundant(self, name: str) -> bool:
        """Whether this node's disk is redundant: all other nodes follow one leader and hold every entry durably."""
        leader = self.world.leader()
        others = [other for other in self.members() if other != name]
        nodes = [self.world.hosts[other].node for other in others]
        if leader is None or leader.name == name or None in nodes:
            return False
        last = max(node.raft.log.last_index for node in self.world.up())
        return all(
            node is not None
            and node.raft.leader == leader.name
            and node.raft.current_term == leader.raft.current_term
            and node.raft.durable_index >= last
            and not node.raft.pending_writes
            for node in nodes
        )

    # -- the end ------------------------------------------------------------------------------------

    def recover(self, disaster: Disaster) -> Stage:
        """Destroy the cluster and prepare its recovery. Returns the ``Stage`` of the recovered cluster, whose nodes are
        still down.
        """
        world = self.world
        self.happened[disaster.kind] += 1
        self._monitor()
        world.lose_cluster()
        self._undo_faults()
        self._supervising = False
        for procedure in self.operator.procedures:
            procedure.ended = True
        for client in (*self.others, *self.sleepers):
            client.abandon()
        for pipelining in self.pipelining:
            pipelining.die()
        world.hooks.remove(self.fault_checks)
        world.run_for(disaster.down_ns)
        set_clocks(world, self._lead_ns)
        delete_executed_rows(world)
        recovery = disaster.recover(world)
        resubmitted = to_resubmit(world, self.properties.jobs, recovery.last_index)
        self.properties.begin_incarnation(recovery.last_index, recovery.last_term, forced=recovery.forced)
        world.network.settings = self._base
        stage = Stage(world, self)
        stage._destroyed = set(world.names) - set(recovery.members)
        for name in recovery.strangers:
            stage.damaged[name] = None
            stage.wiped[name] = tuple(other for other in recovery.members if other != name)
        stage.operator.promote(list(recovery.members))
        Releaser(world, stream(world.seed, "hold").randrange(HOLD_NS_MAX))
        for name, resource, effect, lane, payload, *_ in resubmitted:
            stage.other_client().submit(
                name, resource=resource, effect=effect, lane=lane, payload=payload, wait=Wait.COMMITTED
            )
        return stage

    def heal(self) -> None:
        """Undo all reversible faults, and restart the nodes that are stopped or have an old program."""
        self.world.note("healed")
        self._undo_faults()
        for node in self.world.up():
            if node.driver and node.driver.applier.program.version < self.world.machine_version:
                self.world.kill(node.name)
        self.supervise()

    def _undo_faults(self) -> None:
        world = self.world
        self.over = True
        self.contenders.heal()
        # A healthy network never delays a message long enough to cause an election.
        world.network.settings = self._base._replace(tail_max_ns=world.options.heartbeat_interval)
        world.network.heal()
        for name in list(world.clients_cut):
            world.mend_clients(name)
        self.reset_resource_latency()
        for resource in world.resources.values():
            resource.come_up()
            resource.go_on()
            resource.lost_answers = 0
            resource.unreached.clear()
        for host in world.hosts.values():
            clear_faults(host.disk)
            host.sync_extra_ns = host.machine_extra_ns = host.load_ns = 0
            host.set_rate(0)
            world.resume_syncs(host.name)
            if host.node is not None:
                self.restore_speed(host.node)
                if host.node.process.paused:
                    world.resume(host.name)
        self.release()
