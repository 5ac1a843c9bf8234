"""A simulated operator that changes membership and retries refused requests."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from ...base.units import MILLISECOND, SECOND
from ...raft.core.configuration import Change, ChangeKind, Configuration
from ...raft.core.events import Transition
from ...raft.core.quorum import VoteResult, vote_result
from ..sim.node import peer_address
lazy from ..sim.members import Question
lazy from .stage import Stage

ANSWER_WITHIN_NS = 3 * SECOND
PATIENCE_NS = 20 * SECOND
"""The operator abandons a sequence of membership changes after this long."""
REPAIR_PATIENCE_NS = 60 * SECOND
ALIVE_WITHIN_NS = 120 * SECOND
"""The bound on each stage of the recovery after healing. The operator keeps trying to replace a lost member for that
long, because the new node may need most of that time to catch up.
"""
AGAIN_NS = 300 * MILLISECOND
NODES_MAX = 10
"""The maximum number of nodes created in a run."""
MEMBERS_MAX = 7
VOTERS_MIN = 3


class Step(NamedTuple):
    """One membership change. The operator keeps requesting it until the function ``reached`` returns True for the
    cluster's configuration, or time is up.
    """

    changes: Sequence[Change]
    reached: Callable[[Configuration], bool]
    transition: Transition = Transition.AUTO


class Procedure:
    """Runs steps in order, repeating requests that time out."""

    def __init__(self, stage: Stage, steps: list[Step], *, within_ns: int = PATIENCE_NS) -> None:
        self._stage = stage
        self._steps = steps
        self._deadline_ns = stage.world.now_ns + within_ns
        self._question: Question | None = None
        self.ended = False

    @property
    def is_asking(self) -> bool:
        return self._question is not None and self._question.open

    def go_on(self) -> None:
        """Request the next step and schedule another check."""
        world = self._stage.world
        if world.now_ns > self._deadline_ns:
            self.ended = True
        if self.ended:
            return
        world.later(AGAIN_NS, self.go_on)
        question = self._question
        if question is not None and question.open and world.now_ns - question.asked_ns < ANSWER_WITHIN_NS:
            return
        leader = world.leader()
        if leader is None:
            return
        configuration = leader.raft.committed_configuration()
        while self._steps and self._steps[0].reached(configuration):
            self._steps.pop(0)
        if not self._steps:
            self.ended = True
        else:
            step = self._steps[0]
            self._question = world.change_members(*step.changes, transition=step.transition)


class Operator:
    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self.procedures: list[Procedure] = []
        self.absent: dict[str, None] = {}
        """Members that were added but never started."""
        self._repaired: dict[str, None] = {}

    def add(self, *, absent: bool = False) -> bool:
        """Add a learner and promote it. Returns False if the change cannot begin. With ``absent``, the node never
        starts.
        """
        names = self._new_nodes(1, absent=absent)
        return bool(names) and self._begin([_learning(names), _promotion(names)])

    def promote(self, names: list[str]) -> None:
        """Promote these learners one after another."""
        self._begin([_promotion([name]) for name in names], within_ns=REPAIR_PATIENCE_NS)

    def remove(self, name: str) -> bool:
        """Remove a member, or replace it if too few voters would remain."""
        configuration = self._configuration()
        if configuration is None or name not in configuration.members or self._stage.damaged:
            return False  # While some disks are damaged, a quorum may need every intact member.
        if name in configuration.voters and len(configuration.voters) <= VOTERS_MIN:
            return self._replace([name])
        return self._begin([_removal([name])])

    def replace(self, count: int) -> bool:
        """Replace ``count`` voters in one change."""
        configuration = self._configuration()
        if configuration is None or self._stage.damaged:
            return False
        return self._replace(list(configuration.voters[: min(count, len(configuration.voters) - 1)]))

    def transfer(self, pick: int) -> bool:
        stage = self._stage
        leader = stage.world.leader()
        if leader is None:
            return False
        others = [name for name in leader.raft.configuration.voters if name != leader.name]
        target = others[pick % len(others)] if others and pick % 3 else ""
        stage.world.transfer(target)
        return True

    @property
    def busy(self) -> bool:
        return any(not procedure.ended for procedure in self.procedures)

    def repair(self) -> None:
        """Replace a member whose disk is lost, or just remove it if the node limit is reached."""
        configuration = self._configuration()
        if configuration is None or self.busy:
            return
        for name in configuration.members:
            if self._stage.is_lost(name) and name not in self._repaired:
                self._repaired[name] = None
                if not self._replace([name], within_ns=ALIVE_WITHIN_NS):
                    self._begin([_removal([name])], within_ns=ALIVE_WITHIN_NS)
                return

    def put_back_directories(self) -> None:
        """Follow the remedy of ``DIRECTORY_COPIED`` if the intact voters are too few to replace a rolled-back node."""
        stage, world = self._stage, self._stage.world
        intact = {name: not stage.is_lost(name) for name in world.names}
        configurations = [node.raft.configuration for node in world.up() if intact[node.name]]
        if world.leader() or any(vote_result(each, intact) is VoteResult.WON for each in configurations if each.voters):
            return
        refused = {copy.name for copy, peer in world.refused_copies if copy.up and peer.up}
        for name in sorted(refused & stage.rolled_back.keys()):
            world.note(f"the operator puts back the directory of {name}")
            stage.end(name, None, world.kill)
            stage.swap_disk(name, stage.rolled_back[name])
            stage.start(name)

    def reduce_to(self, count: int) -> None:
        """Shrink to ``count`` voters, keeping the leader and removing all learners."""
        configuration, leader = self._configuration(), self._stage.world.leader()
        if configuration is None or leader is None:
            return
        voters = [name for name in configuration.voters if name != leader.name]
        kept = {leader.name, *voters[: count - 1]}
        gone = [name for name in configuration.members if name not in kept]
        if gone:
            self._begin([_removal(gone)], within_ns=REPAIR_PATIENCE_NS)

    def _replace(self, old: list[str], *, within_ns: int = PATIENCE_NS) -> bool:
        new = self._new_nodes(len(old))
        if not new:
            return False
        changes = [Change(ChangeKind.ADD_VOTER, name) for name in new] + [
            Change(ChangeKind.REMOVE, name) for name in old
        ]

        def reached(configuration: Configuration) -> bool:
            voters = configuration.voters
            return not configuration.is_joint and not set(old) & set(voters) and set(new) <= set(voters)

        return self._begin([_learning(new), Step(changes, reached, Transition.IMPLICIT)], within_ns=within_ns)

    def _begin(self, steps: list[Step], *, within_ns: int = PATIENCE_NS) -> bool:
        procedure = Procedure(self._stage, steps, within_ns=within_ns)
        self.procedures.append(procedure)
        procedure.go_on()
        return True

    def _configuration(self) -> Configuration | None:
        leader = self._stage.world.leader()
        return None if leader is None else leader.raft.configuration

    def _new_nodes(self, count: int, *, absent: bool = False) -> list[str]:
        """Create new nodes, or none if that would exceed a limit."""
        world = self._stage.world
        configuration = self._configuration()
        if configuration is None or len(world.names) + count > NODES_MAX:
            return []
        if len(configuration.members) + count > MEMBERS_MAX:
            return []
        names = [f"n{len(world.names) + number}" for number in range(1, count + 1)]
        for name in names:
            world.add_node(name)
            if absent:
                self.absent[name] = None
            else:
                world.start(name)
        return names


def _learning(names: list[str]) -> Step:
    changes = [Change(ChangeKind.ADD_LEARNER, name, peer_address(name)) for name in names]
    return Step(changes, lambda configuration: set(names) <= set(configuration.members))


def _promotion(names: list[str]) -> Step:
    changes = [Change(ChangeKind.ADD_VOTER, name) for name in names]
    return Step(changes, lambda configuration: set(names) <= set(configuration.voters))


def _removal(names: list[str]) -> Step:
    changes = [Change(ChangeKind.REMOVE, name) for name in names]
    return Step(
        changes, lambda configuration: not configuration.is_joint and not set(names) & set(configuration.members)
    )
