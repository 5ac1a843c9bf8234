"""Checks that depend on knowing which faults were injected."""

from ...base.errors import AcknowledgedLost
from ...outbox.requests import Answer, AnswerStatus, Wait
from ...outbox.state.record import TERMINAL
from ..invariants import PropertyViolated
from ..sim.observer import Observer
from ..sim.users.jobs import Invocation, Kind, Reply
lazy from ..invariants.image import LogImage
lazy from ..sim.node import SimNode
lazy from .stage import Stage

_ENDS = frozenset(state.value for state in TERMINAL)


class FaultChecks(Observer):
    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self._held: dict[str, LogImage] = {}

    def on_answered(self, invocation: Invocation, answer: Answer | Reply | None) -> None:
        """Check two things about an answer. A client that waits for completion gets DONE only if its command has
        finished. A malformed submission is refused.
        """
        job = invocation.job
        if job.kind is Kind.GARBAGE and isinstance(answer, Answer) and answer.status != AnswerStatus.REFUSED:
            raise PropertyViolated("garbage is refused", f"{job.name} was answered with {answer}")
        if job.kind is not Kind.SUBMIT or job.wait != Wait.DONE or not isinstance(answer, Answer):
            return
        if answer.status == AnswerStatus.DONE and answer.state not in _ENDS:
            raise PropertyViolated("done is done", f"{job.name} was reported as done but is {answer.state}")

    def damaged(self, name: str, held: LogImage) -> None:
        """Record what a stopped node's disk held durably before it was damaged."""
        self._held[name] = held

    def replaced(self, name: str) -> None:
        """The node's disk was wiped or exchanged, so it owes nothing of what the damaged one held."""
        self._held.pop(name, None)

    def node_started(self, node: SimNode) -> None:
        """Corruption must not shorten the log: a node recovers all durable data or refuses to start."""
        held = self._held.pop(node.name, None)
        log = node.raft.log
        if held is not None and (
            log.last_index < held.last_index
            or (held.last_index > log.previous_index and log.term_at(held.last_index) != held.last_term)
            or node.raft.current_term < held.hard_state.term
        ):
            raise PropertyViolated(
                "damage",
                f"{node} has started on a damaged disk in term {node.raft.current_term} with a log "
                f"to {log.last_index}; "
                f"it held {held.hard_state} and a log to {held.last_index}:{held.last_term}",
            )

    def node_ended(self, node: SimNode, why: str) -> None:
        """Fail if a node exited with ``AcknowledgedLost`` without cause.

        That error says that the node's log lacks entries which the node once acknowledged. It is expected only after a
        fault has replaced the node's data directory with an old copy.
        """
        if AcknowledgedLost.code in why and node.name not in self._stage.rolled_back:
            raise PropertyViolated("nothing lost", f"{node.name}, whose directory was not put back: {why}")

    def check_outsiders(self) -> None:
        """Check that peers reject a node whose disk was wiped, and that a node which never ran is not a voter. Called
        periodically.
        """
        world = self._stage.world
        for name in self._stage.operator.absent:
            voters = {node.name: node.raft.configuration.voters for node in world.up()}
            made = [other for other, voting in voters.items() if name in voting]
            if made:
                raise PropertyViolated("absent voters", f"{name} is a voter on {made} but never ran")
        for name, known_by in self._stage.wiped.items():
            node = world.hosts[name].node
            if node is None:
                continue
            for link in world.network.links.values():
                outward = link.source == name and link.dialled_by is node.transport
                inward = link.to == name and link.reached is node.transport
                other = link.to if outward else link.source
                if link.up and (outward or inward) and other in known_by:
                    raise PropertyViolated("strangers", f"{other} talks to {name}, whose history differs")
