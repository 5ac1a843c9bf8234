"""A small simulated cluster with all property checkers attached, and helpers that feed the checkers fake events."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

import pytest

from fencepost.base.units import MILLISECOND, SECOND
from fencepost.jepsen.invariants import Properties, Property, PropertyViolated, all_properties
from fencepost.jepsen.invariants.observed import ObservedNode
from fencepost.jepsen.sim.registers import write
from fencepost.jepsen.sim.resource import ResourceCall, ResourceSpec
from fencepost.jepsen.sim.users.load import Load
from fencepost.jepsen.sim.world import World
from fencepost.outbox.resource import Guarantee
from fencepost.outbox.state.command_state import CommandState
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.raft.core.events import Persist
from fencepost.raft.core.invariants import Summary, summarize

__all__ = ["MILLISECOND", "SECOND", "Scene", "scene"]


RESOURCES = (
    ResourceSpec("ledger"),
    ResourceSpec("keyed", guarantee=Guarantee.KEYED),
    ResourceSpec("naked", guarantee=Guarantee.NAKED),
)


class Scene:
    """``leader`` and ``follower`` are the observed states of two of the nodes."""

    def __init__(self, world: World, properties: Properties) -> None:
        self.world = world
        self.properties = properties
        self.ledger = properties.ledger
        self.refresh()

    def refresh(self) -> None:
        """Wait for a leader, and update ``leader`` and the followers."""
        leader = self.world.elect().name
        self.leader = self.ledger.nodes[leader]
        self.followers = [node for name, node in self.ledger.nodes.items() if name != leader]
        self.follower = self.followers[0]

    def of[P: Property](self, kind: type[P]) -> P:
        """The attached instance of this property."""
        return next(each for each in self.properties.all if type(each) is kind)

    @contextmanager
    def breaks(self, kind: type[Property], says: str) -> Iterator[None]:
        """Expect the ``with`` block to violate the property ``kind``, with a message that matches ``says``."""
        with pytest.raises(PropertyViolated, match=says) as caught:
            yield
        assert caught.value.property_name == kind.name
        assert str(caught.value).startswith(f"{kind.name}: ")

    # -- building false events -------------------------------------------------------------------------

    @property
    def term(self) -> int:
        return self.leader.raft.current_term

    def before(self, node: ObservedNode | None = None) -> Summary:
        return summarize((node or self.leader).raft)

    def next_entry(self, data: bytes = b"x", *, term: int = 0, kind: int = EntryKind.EMBEDDED) -> Entry:
        """An entry that would come next in the leader's log."""
        return Entry(self.leader.raft.log.last_index + 1, term or self.term, kind, 1, data)

    def call(self, kind: str = "execute", resource: str = "ledger") -> ResourceCall:
        """The last call of this kind that a resource has accepted."""
        calls = self.world.resources[resource].calls
        return next(call for call in reversed(calls) if call.kind == kind and call.decision == "accepted")

    def tell(self, kind: type[Property], call: ResourceCall) -> None:
        """Report a made-up resource call to one property."""
        self.of(kind).called(call, self.world.resources[call.resource])

    def submit(self, operation_id: str, **options: Any) -> Any:
        """Submit a command and wait for its result."""
        job = self.world.client().submit(operation_id, **options)
        self.world.run_until(lambda: job.done)
        return job


def persist(entries: Sequence[Entry] = (), **parts: Any) -> Persist:
    """A log write that is empty except for the given parts."""
    filled = {"sequence": 99, "hard_state": None, "truncate_from": 0, "commit_index": 0, **parts}
    return Persist(entries=list(entries), **filled)


def run_until_idle(world: World, load: Load) -> None:
    """Stop the load, and run until all commands have finished or are in doubt."""
    load.stop()
    leader = world.elect()

    def rests() -> bool:
        left = [each for pending in leader.machine.pending.values() for each in pending.values()]
        return load.at_rest and world.settled() and all(each.state is CommandState.IN_DOUBT for each in left)

    world.run_until(rests, within_ns=120 * SECOND, what="rest")


@contextmanager
def scene(seed: int = 1, nodes: int = 3, **options: Any) -> Iterator[Scene]:
    """A cluster that has executed one command at each resource and written one register."""
    with World(seed, nodes, resources=RESOURCES, **options) as world:
        properties = all_properties(world)
        world.start_all()
        made = Scene(world, properties)
        for resource in world.resources:
            made.submit(f"first at {resource}", resource=resource, lane="lane", payload=b"[1]")
        job = world.client().propose("first write", write("r", 1))
        world.run_until(lambda: job.done and world.settled())
        yield made
