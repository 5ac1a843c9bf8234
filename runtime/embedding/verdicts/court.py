"""Puts the parts together that decide about one node's machine."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence

from ....api.handlers.levels import FeatureLevels
from ....api.handlers.transfer import TransferCalls
from ....outbox.health.facts import Stranded
from ....outbox.state.codec import Enqueued
from ....raft.core.entry import Entry
from ....raft.core.events import Role
from ....raft.core.messages import Ballot, Outcomes, Stalled
from ....raft.node.apply.staging import Phase
from ....raft.ports import Randomness
from ...ports import PeerNetwork
from ..hosts.interface import Site
from ..hosts.lag import LAGS, LagWatch
from ..hosts.staging import Staging
from .docket import Docket
from .gate import ProgramGate
from .judge import Judge
from .members import Members
from .repair import Repair
from .scans import Scans
from .stalling import StallWatch
from .witness import Witness

RECORD_WAIT_S = 0.5
"""How long a planned stop waits for the last outcomes to be recorded."""
_RECORD_POLL_S = 0.005


class Court:
    def __init__(
        self,
        site: Site,
        staging: Staging,
        network: PeerNetwork,
        levels: FeatureLevels,
        transfers: TransferCalls,
        randomness: Randomness,
    ) -> None:
        loop, program = site.loop, staging.applier.program
        self._site, self._staging = site, staging
        members = self.members = Members(loop, network, program.abilities())
        docket = self.docket = Docket(loop.raft, loop.applier.cluster.machine)
        repair = Repair(loop, site.directory, members, keeps_files=staging.keeps_files)
        witness = self.witness = Witness(loop, staging, docket, repair, network.send, self._own_vote, self._ballots)
        self.judge: Judge = Judge(loop, docket, witness, members, network)
        self.gate = ProgramGate(loop, staging, docket, members, site.directory, network, levels)
        self.stalls = StallWatch(loop, staging, witness.survives, network, transfers, randomness)
        loop.listen(Ballot, self.judge.heard)
        loop.listen(Outcomes, witness.told)
        loop.listen(Stalled, self.stalls.heard)
        for observer in (witness, self.judge, self.gate, self.stalls):
            loop.observe(observer)
        if program.compares:
            assert loop.snapshots is not None
            loop.snapshots.receiving = repair.expect
            loop.observe(Scans(loop, staging, docket, witness, self.judge, members, network))
        if staging.keeps_files or program.abandons:
            loop.observe(LagWatch(loop, site.directory.shortage))

    def _own_vote(self) -> None:
        loop, staging = self._site.loop, self._staging
        is_usual = staging.failure is None and not loop.applier.stalled
        self.judge.staged(loop.raft.node_id, staging.reached_index, is_usual=is_usual)

    def _ballots(self) -> dict[str, Ballot]:
        return self.judge.ballots()

    def stranded(self) -> Stranded | None:
        """None unless this leader waits for a copy of the state that no connected voter can give."""
        loop = self._site.loop
        if loop.raft.role is not Role.LEADER or loop.applier.condition.phase is not Phase.MISSING:
            return None
        voters, absent = self.members.voters(), self.members.disconnected()
        stalled = [node for node, report in self.stalls.reports().items() if not report.reason.startswith(LAGS)]
        present = [node for node in voters if node not in absent]
        ballots = {node: each for node, each in sorted(self.judge.ballots().items()) if node in present}
        if any(node not in stalled for node in present) or any(each.able for each in ballots.values()):
            return None
        return Stranded(
            absent=[node for node in voters if node in absent],
            differing=[node for node, each in ballots.items() if each.differs_at],
            failing=[node for node, each in ballots.items() if each.failed_index],
        )

    def start(self, older: Iterable[Entry], to_outbox: Callable[[Sequence[Enqueued]], None]) -> None:
        """``older`` are the cluster's entries that recovery has left on disk."""
        self._staging.start(self._site, self.witness, older, to_outbox)

    async def before_stop(self) -> None:
        """Otherwise the next release could enqueue something for the last entries, when it replays them."""
        now = self._site.loop.event_loop.time
        deadline = now() + RECORD_WAIT_S
        while not (self._site.loop.stopped or self.judge.record_now()) and now() < deadline:  # noqa: ASYNC110 - brief
            await asyncio.sleep(_RECORD_POLL_S)
