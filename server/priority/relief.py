"""Transfers leadership if commands wait for an effect that is unusable only on this node, as when it lacks a library.

A fault that every node has, such as wrong SQL, moves nothing. The leader acts only if its own configuration has a
problem, and chooses a voter whose configuration has none, so leadership does not come back for the same reason.
"""

from collections.abc import Callable

from ...api.cluster import TransferLeader
from ...api.handlers.transfer import TransferCalls
from ...base.logs import get_logger
from ...outbox.dispatch.coordinator import EffectsCoordinator
from ...outbox.health.node_facts import NodeFacts
from ...raft.node.loop import RaftLoop
from ...raft.node.observers import LoopObserver
from ..node_watch import LOOK_NS

_LOG = get_logger("fencepost")


class Relief(LoopObserver):
    def __init__(
        self,
        loop: RaftLoop,
        effects: EffectsCoordinator,
        transfers: TransferCalls,
        reports: Callable[[], list[NodeFacts]],
    ) -> None:
        """``reports`` are those of all members, beginning with this node's."""
        self._loop, self._effects, self._transfers, self._reports = loop, effects, transfers, reports
        self._look_at = 0
        self._due_at: dict[str, int] = {}
        """For each required resource with a command that waits for an unusable effect: when to transfer leadership."""

    def before_turn_ends(self, now: int) -> None:
        if now < self._look_at:
            return
        self._look_at, due_at, self._due_at = now + LOOK_NS, self._due_at, {}
        for session in self._effects.sessions():
            policy = self._effects.managed[session.name].definition.activation
            if policy.required and any(each.waiting for each in session.unusable.facts(self._effects.now_ns())):
                self._due_at[session.name] = due_at.get(session.name, now + policy.timeout_ns)
        if any(at <= now for at in self._due_at.values()) and (target := self._target()):
            _LOG.warning("handing_over_for_effect", to=target, resources=sorted(self._due_at))
            self._due_at = {}
            self._transfers.transfer_leader(TransferLeader(target), lambda body, error: None)

    def _target(self) -> str:
        raft, (own, *others) = self._loop.raft, self._reports()
        sound = [each.node for each in others if not each.problems] if own.problems else []
        voters = [node for node in sound if node in raft.progress and raft.configuration.is_voter(node)]
        able = [node for node in voters if not raft.waits_for_copy(node)]
        return max(able, key=lambda node: raft.progress[node].contact_at, default="")
