"""A node sends a term, vote or acknowledgement only after it is durable. Each message is compared with the sender's
disk.
"""

from ....raft.core.messages import (
    AppendEntriesResponse,
    InstallSnapshot,
    InstallSnapshotResponse,
    Message,
    PreVote,
    RequestVote,
    RequestVoteResponse,
)
from ..observed import ObservedNode
from ..property import Property


class DurableBeforeSaid(Property):
    name = "durable before said"

    def said(self, node: ObservedNode, to: str, message: Message) -> None:
        saved = node.disk.hard_state
        # A pre-vote names the term after the current one.
        spoken = message.term - 1 if type(message) is PreVote else message.term
        if saved.term < spoken:
            raise self.broken(f"{node} speaks to {to} for term {spoken} with {saved} on its disk: {message}")
        match message:
            case RequestVote(term=term) if (term, node.name) not in node.votes:
                raise self.broken(f"{node} asks {to} for a vote in term {term} with {saved} on its disk")
            case RequestVoteResponse(term=term, granted=True) if (term, to) not in node.votes:
                raise self.broken(f"{node} grants {to} its vote in term {term} with {saved} on its disk")
            case AppendEntriesResponse(term=term, success=True, match_index=index):
                self._check_acknowledged(node, to, term, index)
            case InstallSnapshotResponse(term=term, installed=True, last_index=index):
                self._check_acknowledged(node, to, term, index)
            case InstallSnapshot(snapshot=snapshot):
                held = node.disk.snapshot
                # A copy of a machine on disk is not stored. Its last entry is durable in the sender's log instead.
                is_in_log = node.node.driver and node.disk.term_at(snapshot.last_index) == snapshot.last_term
                if not is_in_log and (held is None or held.last_index < snapshot.last_index):
                    raise self.broken(f"{node} sends {to} a snapshot of {snapshot.last_index}; its disk has {held}")

    def _check_acknowledged(self, node: ObservedNode, to: str, term: int, index: int) -> None:
        """The node's disk must match the log of that term's leader up to ``index``."""
        disk = node.disk
        leadership = self.ledger.leaderships.get(term)
        # Compare only while the node is still in that term. In a later term, a new leader may have replaced the
        # entries.
        if disk.hard_state.term == term:
            wanted = leadership.term_at(index) if leadership is not None else disk.term_at(index)
            if wanted == -1 and leadership is not None:
                # The leader had compacted this entry, so its term is unknown here. Accept the term on the node's disk.
                wanted = disk.term_at(index)
            held = disk.term_at(index)
            covered = disk.snapshot is not None and index <= disk.snapshot.last_index
            if not covered and (held == -1 or held != wanted):
                raise self.broken(
                    f"{node} acknowledges index {index} to {to}, leader of term {term}, whose entry there is of term "
                    f"{wanted}; its disk ends at {disk.last_index} and has term {held} there (-1: nothing)"
                )
        if node.vouched_term != term:
            node.vouched_term, node.vouched_index = term, index
        else:
            node.vouched_index = max(node.vouched_index, index)
