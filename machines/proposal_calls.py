"""Tells a client what it must know to propose as this node does."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ..api.method import serves
from ..api.proposals.codec import MsgpackCodec
from ..api.proposals.rules import GetProposalRules, ProposalRules
from ..base.errors import NotLeader
from ..base.replies import Reply
from ..raft.node.calls import require_leader
from ..raft.node.loop import RaftLoop
from .applying.applier import ProposalApplier
from .hosts.missing import ProposalGuard


@dataclass
class ProposalCalls:
    loop: RaftLoop
    applier: ProposalApplier[Any, Any] | None
    guard: ProposalGuard
    level: Callable[[], int]
    leader_address: Callable[[str], str]

    @serves(GetProposalRules)
    def rules(self, request: GetProposalRules, reply: Reply[ProposalRules]) -> None:
        require_leader(self.loop, self.leader_address)
        if self.applier is None:
            if self.guard.hands_over():
                raise NotLeader("this node lacks the state machine, and hands over to one that has it")
            return reply(ProposalRules(has_machine=False), None)
        program = self.applier.program
        rules = ProposalRules(
            has_machine=True,
            ids=program.retention.ids,
            result_bytes=program.retention.result_bytes,
            seconds=program.retention.seconds,
            custom_commands=not isinstance(self.applier.commands, MsgpackCodec),
            custom_results=not isinstance(program.results, MsgpackCodec),
            commit_index=self.loop.raft.commit_index,
            feature_level=self.level(),
        )
        return reply(rules, None)
