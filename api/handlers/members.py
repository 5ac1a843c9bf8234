"""``member.add``, ``member.promote`` and ``member.remove``.

A new node joins as a learner, which does not affect the quorum, and is promoted once it has caught up (Raft thesis
§4.2.1). Temporary refusals are retried until the call's deadline. A node that could not apply the log is refused.
"""

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from ...base.errors import Busy, ChangeRefused, CommandInvalid, FencepostError, LeadershipLost, NotCaughtUp, NotLeader
from ...base.replies import Reply
from ...raft.core.configuration import Change, ChangeKind, ConfigurationInvalid, change_simply
from ...raft.core.entry import EntryKind
from ...raft.core.events import Refused
from ...raft.core.level import KnownLevels, LevelUnsupported
from ...raft.core.peer_machines import Misfit, PeerMachines
from ...raft.node.apply.cluster import RaiseLevel, decode_change
from ...raft.node.calls import PendingCall, refused_as, require_leader, unknown
from ...raft.node.loop import RaftLoop
from ..members import AddMember, MemberChange, MemberRequest, Membership, PromoteMember, RemoveMember
from ..method import serves
from .transfer import Drain, Draining

_NODE_ID = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.-]{0,63}")
_ADDRESS = re.compile(r"\S+:[0-9]{1,5}")

NOT_YET = frozenset({NotCaughtUp.code, Busy.code})
"""The codes of temporary refusals."""


@dataclass
class MemberCalls:
    """Membership changes, driven by the leader. ``member.list`` is in :mod:`.queries`."""

    loop: RaftLoop
    effects: Draining
    leader_address: Callable[[str], str]
    addresses: Callable[[], Mapping[str, str]]
    """Peer addresses by node id."""
    levels: KnownLevels
    machines: PeerMachines
    is_connected: Callable[[str], bool]
    machine_version: Callable[[], int]
    stateless: Callable[[], Mapping[str, str]]
    """The members that have no usable state, each with the reason."""

    @serves(AddMember)
    def add(self, request: AddMember, reply: Reply[MemberChange]) -> None:
        node, address = _checked(request.node), request.address
        configuration = self.loop.raft.configuration
        if _ADDRESS.fullmatch(address) is None:
            raise CommandInvalid(f"{address!r} is not a valid peer address", next_step="write it as host:port")
        if node in configuration.retired:
            raise _refused(f"{node} was removed, and ids cannot be reused", "give the new node a new id")
        if node in configuration.learners:
            raise _refused(f"{node} is a learner of this cluster already", f"fencepost member promote {node}")
        if node in configuration.members:
            raise _refused(f"{node} is a member of this cluster already")
        # A node that was just removed is still dialled for a while, but its address is free.
        taken = [member for member in configuration.members if self.addresses().get(member) == address]
        if taken:
            raise _refused(f"{address} is the address of {taken[0]}", "give the new node an address of its own")
        try:
            self.levels.check(node)
        except LevelUnsupported as error:
            raise _refused(error.message, error.next_step) from None
        steps = [Change(ChangeKind.ADD_LEARNER, node, address)]
        if not request.learner:
            steps.append(Change(ChangeKind.ADD_VOTER, node))
        self._begin(request, reply, steps)

    @serves(PromoteMember)
    def promote(self, request: PromoteMember, reply: Reply[MemberChange]) -> None:
        node = _checked(request.node)
        configuration = self.loop.raft.configuration
        if node in configuration.voters:
            raise _refused(f"{node} is a voter already")
        if node not in configuration.learners:
            raise _refused(f"{node} is not a learner of this cluster", f"fencepost member add {node} HOST:PORT")
        self._begin(request, reply, [Change(ChangeKind.ADD_VOTER, node)])

    @serves(RemoveMember)
    def remove(self, request: RemoveMember, reply: Reply[MemberChange]) -> None:
        node = _checked(request.node)
        configuration = self.loop.raft.configuration
        if node in configuration.retired:
            raise _refused(f"{node} was removed already")
        if node not in configuration.members:
            raise _refused(f"{node} is not a member of this cluster")
        self._begin(request, reply, [Change(ChangeKind.REMOVE, node)])

    def misfit(self, step: Change) -> Misfit | None:
        """Why the step's node could not apply the log, according to its latest handshake."""
        if step.kind is ChangeKind.REMOVE:
            return None
        return self.machines.misfit(step.node_id, self.machine_version())

    def _level_is_rising(self) -> bool:
        """Whether a higher feature level is pending.

        Until the level is applied, the check for new members would admit a node that is too old for it.
        """
        log = self.loop.raft.log
        start = max(self.loop.applier.last_applied + 1, log.window_start)
        pending = log.slice(start, log.last_index) if start <= log.last_index else ()
        return any(each.kind == EntryKind.CLUSTER and isinstance(decode_change(each), RaiseLevel) for each in pending)

    def _begin(self, request: MemberRequest, reply: Reply[MemberChange], steps: list[Change]) -> None:
        require_leader(self.loop, self.leader_address)
        if self._level_is_rising():
            raise NotLeader("the feature level is being raised", next_step="retry")
        planned = self.loop.raft.configuration
        if not planned.is_joint:
            try:
                for step in steps:
                    planned = change_simply(planned, [step])
            except ConfigurationInvalid as error:
                raise _refused(str(error)) from error
        if request.dry_run:
            if misfit := self.misfit(steps[0]):
                raise _unfit(steps[0], misfit)
            reply(MemberChange(dry_run=True, configuration=Membership.of(planned)), None)
        else:
            _MembershipChange(self, reply, request.limit_s, steps).begin()


def _checked(node: str) -> str:
    if _NODE_ID.fullmatch(node) is None:
        raise CommandInvalid(f"{node!r} is not a valid node id: use up to 64 letters, digits, '_', '.' or '-'")
    return node


def _refused(text: str, next_step: str = "fencepost member list") -> ChangeRefused:
    return ChangeRefused(text, next_step=next_step)


def _unfit(step: Change, misfit: Misfit) -> ChangeRefused:
    again = f"promote {step.node_id}" if step.kind is ChangeKind.ADD_VOTER else f"add {step.node_id} {step.address}"
    return _refused(misfit.why, f"{misfit.remedy}. Then:  fencepost member {again}")


class _MembershipChange:
    """A ``ChangeSink`` that commits the configuration changes of one call, one after another."""

    def __init__(self, calls: MemberCalls, reply: Reply[MemberChange], timeout_s: float, steps: list[Change]) -> None:
        self._calls = calls
        self._loop = calls.loop
        self._steps = steps
        self._node = steps[0].node_id
        self._done = 0
        self._handshakes = calls.machines.handshakes[self._node]
        self._committing = False
        """Whether the current change may already be in the log. If so, a timeout leaves the outcome unknown."""
        self._why_not_yet = "the leader has not processed it yet"
        self._reply, self._timeout_s, self._drain = reply, timeout_s, Drain(calls.effects)
        self._call = PendingCall(calls.loop, self._finish, timeout_s, self._overdue)
        pause_ns = calls.loop.raft.options.heartbeat_interval
        self._pause_s = pause_ns / 1e9
        self._last_try_ns = calls.loop.now() + int(timeout_s * 1e9) - 2 * pause_ns
        """No retry starts after this time, because the call would time out during the retry with an unknown outcome."""

    def begin(self) -> None:
        if self._node == self._loop.raft.node_id:  # The leader is removing itself.
            self._drain.begin(self._call, self._timeout_s, self.next_step)
        else:
            self.next_step()

    def _finish(self, body: MemberChange | None, error: BaseException | None) -> None:
        self._drain.end()
        self._reply(body, error)

    def next_step(self) -> None:
        calls, refusal = self._calls, self._refusal_of_machine()
        self._committing = refusal is None
        step = self._steps[self._done]
        if refusal is None and step.kind is ChangeKind.ADD_VOTER and (why := calls.stateless().get(self._node)):
            self.refused(Refused(NotCaughtUp.code, "", f"{self._node} has no usable state: {why}"))
        elif refusal is None:
            self._loop.change_configuration([step], self._call.contained_sink(self))
        elif calls.is_connected(self._node) or calls.machines.handshakes[self._node] > self._handshakes:
            self._call.fail(refusal)
        elif self._loop.now() < self._last_try_ns:  # That process may have ended, and the right one may be starting.
            self._call.later(self._pause_s, self.next_step)

    def _refusal_of_machine(self) -> FencepostError | None:
        step = self._steps[self._done]
        if (misfit := self._calls.misfit(step)) is None:
            return None
        refusal = _unfit(step, misfit)
        return self._half_done(refusal.message, refusal.next_step) if self._done else refusal

    def refused(self, refusal: Refused) -> None:
        self._committing = False
        why = refusal.detail or refusal.code
        # Also retry a change that was refused during a joint configuration, since that configuration ends by itself.
        if refusal.code in NOT_YET or (refusal.code == ChangeRefused.code and self._loop.raft.configuration.is_joint):
            self._why_not_yet = why
            if self._loop.now() < self._last_try_ns:
                self._call.later(self._pause_s, self.next_step)
        elif self._done:
            lost = refusal.code == NotLeader.code
            self._call.fail(self._half_done("this node is no longer the leader" if lost else why))
        else:
            self._call.fail(refused_as(refusal, self._calls.leader_address, "fencepost member list"))

    def committed(self, index: int, term: int) -> None:
        self._done += 1
        if self._call.ended:
            return
        if self._done < len(self._steps):
            self.next_step()
            return
        configuration = Membership.of(self._loop.raft.configuration_at(index)[1])
        self._call.answer(MemberChange(node=self._node, index=index, term=term, configuration=configuration))

    def lost(self) -> None:
        why = "another leader was elected before it was committed"
        if self._done:
            self._call.fail(self._half_done(why))
        else:
            self._call.fail(LeadershipLost(why, next_step="fencepost member list"))

    def unknown(self) -> None:
        self._call.fail(unknown(f"the change of {self._node} was committed", "fencepost member list"))

    def _overdue(self) -> FencepostError:
        if self._committing:
            return unknown(f"the change of {self._node} will be committed", "fencepost member list")
        if refusal := self._refusal_of_machine():
            return refusal
        if self._done:
            return self._half_done(self._why_not_yet)
        kind = NotCaughtUp if self._steps[0].kind is ChangeKind.ADD_VOTER else Busy
        return kind(self._why_not_yet, next_step="fencepost member list")

    def _half_done(self, why: str, next_step: str = "") -> FencepostError:
        """The error for a node that was added as a learner but not promoted. Clients must not retry the addition."""
        return NotCaughtUp(
            f"{self._node} was added as a learner and is not a voter yet: {why}",
            next_step=next_step or f"fencepost member promote {self._node}",
        )
