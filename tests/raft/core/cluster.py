"""Scripts a simulated cluster of Raft cores. Each event is delivered at once, and the core's outputs are returned."""

from contextlib import ExitStack

from fencepost.base.units import MILLISECOND
from fencepost.jepsen.invariants import all_properties
from fencepost.jepsen.sim.node import peer_address
from fencepost.jepsen.sim.observer import Observer
from fencepost.jepsen.sim.settings import DiskSettings, NetworkSettings
from fencepost.jepsen.sim.world import World
from fencepost.raft.core.configuration import ChangeKind, decode_configuration
from fencepost.raft.core.entry import EntryKind
from fencepost.raft.core.events import Campaign, ChangeConfiguration, Propose, StepDown, TransferLeadership, Transition

# This network has no unusually long delays, and its connections survive a partition. Scripts can therefore rely on
# timing.
NETWORK = NetworkSettings(
    delay_min_ns=MILLISECOND,
    delay_spread_ns=2 * MILLISECOND,
    tail=0.0,
    ping_timeout_ns=0,
    backoff_min_ns=10 * MILLISECOND,
    backoff_max_ns=20 * MILLISECOND,
    connect_timeout_ns=20 * MILLISECOND,
)
DISK = DiskSettings(sync_min_ns=MILLISECOND, sync_spread_ns=3 * MILLISECOND, tail=0.0, segment_bytes=16 << 10)

OPEN_WORLDS = ExitStack()
"""The simulated worlds that the current test has opened. conftest.py closes them after each test."""


class Cluster(Observer):
    """A simulated cluster without resources, with all property checkers attached. Times are in nanoseconds."""

    def __init__(self, voters=("n1", "n2", "n3"), *, seed=0, options=None):
        self.sim = OPEN_WORLDS.enter_context(
            World(seed, voters, options=options, resources=(), network=NETWORK, disk=DISK, observers=[self])
        )
        self.ledger = all_properties(self.sim).ledger
        self.nodes = self.ledger.nodes
        self.run_for, self.after = self.sim.run_for, self.sim.later
        network = self.sim.network
        self.cut, self.partition, self.heal = network.cut, network.partition, network.heal
        self.on_message = None
        self.steps = self.snapshots_taken = self.snapshots_installed = self.reads_ready = self.reads_refused = 0
        self._fed = self._actions = None
        for name in voters:
            self.start(name)
        self.run_for(40 * MILLISECOND)  # Let the nodes connect.

    def on_sent(self, source, to, message):
        if self.on_message is not None and type(message).__name__ not in ("ClockQuery", "ClockReading", "StateDigest"):
            self.on_message(source, to, message)

    def on_step(self, node, before, event, actions):
        self.steps += 1
        assert self.steps < 100_000, "a storm of events"
        self.snapshots_taken += actions.take_snapshot is not None
        self.snapshots_installed += actions.restore is not None
        if event is self._fed:
            self._actions = actions

    @property
    def now(self):
        return self.sim.now_ns

    def clock(self, name):
        return self.nodes[name].node.clock.monotonic_ns()

    def raft(self, name):
        return self.nodes[name].raft

    def leader(self):
        leader = self.sim.leader()
        return leader and leader.name

    def configurations(self):
        """The committed configurations, in log order."""
        entries = self.ledger.committed
        return [decode_configuration(entry.data) for entry in entries if entry.kind == EntryKind.CONFIGURATION]

    def run_until(self, holds, *, within, what):
        self.sim.run_until(holds, within_ns=within, what=what)

    def elect(self, name=""):
        """Run until a leader has committed an entry in its term.

        If ``name`` is given, that node campaigns and must win.
        """

        def elected():
            node = self.sim.leader()
            return node and name in ("", node.name) and node.raft.commit_index >= node.raft.term_start_index

        if name:
            self.campaign(name)
        self.run_until(elected, within=20 * self.sim.options.election_timeout, what=f"{name or 'a node'} leads")
        return self.leader()

    def add(self, name):
        self.sim.add_node(name)
        self.start(name)

    def start(self, name):
        self.sim.start(name, after_ns=0)
        self.run_for(0)

    def crash(self, name):
        """Kill the node's process, and discard every write that had not completed."""
        self.sim.cut_power(name, cut_at=1, torn=False)

    def isolate(self, name):
        """Cut ``name`` off from all other nodes. This replaces any earlier partition."""
        self.partition([other for other in self.sim.names if other != name])

    def step(self, name, kind, *arguments):
        loop = self.sim.node(name).loop
        self._fed, self._actions = kind(self.clock(name), *arguments), None
        loop.feed(self._fed)
        self.run_for(0)
        return self._actions

    def propose(self, name, *data):
        time_ns = self.sim.node(name).clock.time_ns()
        return self.step(name, Propose, time_ns, [(EntryKind.EMBEDDED, item) for item in data]).proposed

    def change(self, name, *changes, transition=Transition.AUTO, unchecked=False):
        """Propose a membership change. Without ``changes``, propose leaving the joint configuration."""
        members = self.raft(name).configuration.members
        changes = [
            each
            if each.kind is ChangeKind.REMOVE or each.node_id in members
            else each._replace(address=peer_address(each.node_id))
            for each in changes
        ]
        return self.step(name, ChangeConfiguration, changes, transition, unchecked).proposed

    def transfer(self, name, target=""):
        return self.step(name, TransferLeadership, target).transfer

    def campaign(self, name):
        self.step(name, Campaign)

    def step_down(self, name):
        self.step(name, StepDown, "requested")

    def read(self, name, *, lease=False):
        self.sim.node(name).loop.read(self, lease=lease)

    def ready(self):
        self.reads_ready += 1

    def refused(self, *_):
        self.reads_refused += 1

    def expired(self):
        pass
