"""Checks ``raft.core.invariants`` after every event."""

from ....raft.core.events import Actions, Event, Tick
from ....raft.core.invariants import Summary, check, check_step
from ..observed import ObservedNode
from ..property import Property


class Core(Property):
    """Runs the Raft core's own assertions after each step that changes the core's state. The module ``watch`` checks
    the other steps.
    """

    name = "core"

    def stepped(self, node: ObservedNode, before: Summary, event: Event, actions: Actions) -> None:
        try:
            check_step(before, node.raft, event, actions)
            check(node.raft)
            if type(event) is Tick and not node.raft.failed and node.raft.deadline() <= node.raft.now:
                raise AssertionError("a tick did not advance the deadline, which is a busy loop")
        except AssertionError as error:
            raise self.broken(f"{node.name} in term {node.raft.current_term}: {error}") from error
