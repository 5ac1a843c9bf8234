"""Puts the parts together that decide about one node's machine."""

import asyncio
from collections.abc import Callable, Iterable, Sequence

from ...api.handlers.transfer import TransferCalls
from ...base.errors import Busy
from ...outbox.health.facts import Stranded
from ...outbox.state.codec import Enqueued
from ...raft.core.entry import Entry
from ...raft.core.events import Role
from ...raft.core.messages import MachineMessage, NodeReport, Stalled
from ...raft.node.apply.staging import Phase
from ...raft.node.observers import LoopObserver
from ...raft.ports import Randomness
from ...transport.peers.interface import PeerNetwork
from ..applying.applier import CannotApply
from ..hosts.interface import Site
from ..hosts.lag import LagWatch
from ..hosts.staging import REPLAYING, Staging
from .checker import Checker
from .decider import Decider
from .gate import ProgramGate
from .lookahead import Lookahead
from .members import Members
from .messages import Outcomes, Report, report_in
from .parts import Shared
from .rations import Rations
from .results import ResultWatch
from .scans import Scans
from .sequencer import Sequencer
from .stalling import StallWatch
from .standing import StandingFile

RECORD_WAIT_S = 0.5
"""How long a planned stop waits for the last outcomes to be recorded."""
_RECORD_POLL_S = 0.005


class Verdicts:
    """Every node reads the verdicts in its log (``lookahead``), and compares its outcomes with them (``checker``).

    The leader also makes the verdicts (``decider``), admits the proposals (``gate``), and appends them
    (``sequencer``).
    """

    def __init__(
        self,
        site: Site,
        staging: Staging,
        network: PeerNetwork,
        transfers: TransferCalls,
        randomness: Randomness,
    ) -> None:
        loop, program = site.loop, staging.applier.program
        self._site, self._staging = site, staging
        self.members = Members(loop, network, program.abilities())
        self.lookahead = Lookahead(loop.raft, loop.applier.cluster.machine)
        file = StandingFile(site.directory, keeps_files=staging.keeps_files)
        shared = Shared(loop, staging, self.lookahead, self.members, file)
        checker = self.checker = Checker(shared, self._own_vote, self._reports, self._idle)
        self.decider: Decider = Decider(shared, checker)
        self.sequencer: Sequencer = Sequencer(shared, checker)
        self.gate = ProgramGate(shared, site.directory, self.sequencer)
        self.stalls = StallWatch(shared, checker.survives, transfers, randomness, self.sequencer, self._reports)
        self.compares = program.compares
        self.rations = Rations(loop, program.engine, self.decider) if program.engine and program.is_ours else None
        loop.listen(MachineMessage, self._heard)
        loop.listen(Stalled, self.stalls.heard)
        self.observers: list[LoopObserver] = [checker, self.decider, self.gate, self.sequencer, self.stalls]
        if program.compares:
            self.observers.append(Scans(shared, self.decider, checker))
        self.results = ResultWatch(shared, checker.repair)
        if program.engine is None:
            self.observers.append(self.results)
            loop.listen(NodeReport, self.results.heard)
        if staging.keeps_files or program.abandons:
            self.observers.append(LagWatch(loop, staging, site.directory.shortage))

    @property
    def failure(self) -> CannotApply | None:
        return self._staging.failure

    def _heard(self, peer: str, message: MachineMessage) -> None:
        if message.is_report:
            self.decider.heard(peer, report_in(message.fields))
        else:
            self.checker.told(peer, Outcomes._make(message.fields))

    def admits(self, proposal: bytes) -> bool:
        """Whether the leader may append this proposal now. Raises like :meth:`ProgramGate.admits`."""
        if self._staging.is_replaying and self._site.loop.raft.role is Role.LEADER:
            raise Busy(REPLAYING)
        if self.decider.rejoining.holds:
            raise Busy("most voters are taking a copy of the state")
        if self.decider.lacks_voters and self.sequencer.is_on:
            raise Busy("too few voters could replay the proposal now; see fencepost machine status")
        if trouble := self.sequencer.trouble:
            raise Busy(f"the leader is stalled: {trouble}")
        if self.rations is not None and self._site.loop.raft.role is Role.LEADER:
            self.rations.take(proposal)
        return self.gate.admits(proposal)

    def _own_vote(self) -> None:
        loop, staging = self._site.loop, self._staging
        is_usual = staging.failure is None and not loop.applier.stalled
        self.decider.staged(loop.raft.node_id, staging.reached_index, is_usual=is_usual)

    def _idle(self) -> None:
        self.sequencer.begin()

    def _reports(self) -> dict[str, Report]:
        return self.decider.reports()

    def stateless(self) -> dict[str, str]:
        """The members that have no usable state, each with the reason. One that only lags has a state."""
        return {node: each.reason for node, each in self.stalls.reports().items() if not each.only_lags}

    def stranded(self) -> Stranded | None:
        """None unless this leader waits for a copy of the state that no connected voter can give."""
        loop = self._site.loop
        if loop.raft.role is not Role.LEADER or loop.applier.condition.phase is not Phase.MISSING:
            return None
        voters, absent = self.members.voters(), self.members.disconnected()
        stalled = self.stateless()
        present = [node for node in voters if node not in absent]
        reports = {node: each for node, each in sorted(self.decider.reports().items()) if node in present}
        if any(node not in stalled for node in present) or any(each.able for each in reports.values()):
            return None
        return Stranded(
            absent=[node for node in voters if node in absent],
            differing=[node for node, each in reports.items() if each.differs_at],
            failing=[node for node, each in reports.items() if each.failure.entry],
        )

    def start(self, older: Iterable[Entry], to_outbox: Callable[[Sequence[Enqueued]], None]) -> None:
        """``older`` are the cluster's entries that recovery has left on disk."""
        self._staging.start(self._site, self.checker, older, to_outbox)

    async def before_stop(self) -> None:
        """Get the last outcomes recorded, or a new release could enqueue more when it replays those entries."""
        now = self._site.loop.event_loop.time
        deadline = now() + RECORD_WAIT_S
        # No event says that a record is committed, and polling for half a second at a stop costs nothing.
        while not (self._site.loop.stopped or self.decider.record_now()) and now() < deadline:  # noqa: ASYNC110 - brief
            await asyncio.sleep(_RECORD_POLL_S)
