"""A linearizable read sees every entry that was committed before the read began, which includes every acknowledged
write (thesis section 6.4).
"""

from ....outbox.requests import Answer
from ....raft.core.events import Actions, Event, Read, ReadReady, Role
from ....raft.core.invariants import Summary
from ...sim.users.jobs import Invocation, Kind, Reply
from ..ledger import Ledger
from ..observed import ObservedNode
from ..property import Property


class Reads(Property):
    """Checks that each read sees all earlier commits, both by the Raft core's read index and by the applied index in
    the response.
    """

    name = "reads"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._asked: dict[tuple[str, int, int], tuple[int, bool, int]] = {}
        """What was true when each read arrived: the commit index, whether it was a lease read, and the latest leader's
        term. Keyed by node, boot and request id.
        """
        self._invoked: dict[int, int] = {}
        """The commit index when each request was sent, by request id."""
        self.heard = 0

    def special(self, node: ObservedNode, before: Summary, event: Event, actions: Actions) -> None:
        if type(event) is Read:
            # Record the commit index from before this step, which is when the read arrived.
            newest_term = max(self.ledger.leaderships, default=0)
            for request_id in event.request_ids:
                self._asked[node.name, node.boot, request_id] = (self.ledger.last_index, event.lease, newest_term)
        for answer in actions.reads:
            asked = self._asked.pop((node.name, node.boot, answer.request_id), None)
            if asked is None:
                raise self.broken(f"{node} answers read {answer.request_id}, which was not asked for or is answered")
            if type(answer) is ReadReady:
                if answer.read_index < asked[0]:
                    how = "from its lease" if asked[1] else "confirmed by a quorum"
                    raise self.broken(
                        f"{node}, term {node.raft.current_term}, lets read {answer.request_id} be answered at index "
                        f"{answer.read_index}, {how}; {asked[0]} was committed when it was asked for"
                    )
                if node.raft.role is Role.LEADER and node.raft.current_term < asked[2]:
                    raise self.broken(f"{node} confirms a read that began after term {asked[2]} had a leader")

    def changed_role(self, node: ObservedNode, before: Summary) -> None:
        raft = node.raft
        kept = {each for read in raft.pending_reads for each in read.request_ids if raft.role is Role.LEADER}
        kept |= {each for read in raft.forwarded_reads.values() for each in read.request_ids}
        waiting = {request_id for name, _, request_id in self._asked if name == node.name}
        if waiting != kept:
            raise self.broken(f"{node} keeps the reads {sorted(kept)}, but {sorted(waiting)} are unanswered")

    def invoked(self, invocation: Invocation) -> None:
        job = invocation.job
        if job.kind is Kind.READ and job.parameters.get("consistency") in ("linearizable", "lease"):
            self._invoked[invocation.request_id] = self.ledger.last_index

    def answered(self, invocation: Invocation, answer: Answer | Reply | None) -> None:
        committed = self._invoked.pop(invocation.request_id, None)
        if committed is None or not isinstance(answer, Reply) or answer.error is not None:
            return
        self.heard += 1
        label = answer.body.get("read") if isinstance(answer.body, dict) else None
        if label is None or label["applied_index"] < committed:
            raise self.broken(
                f"{invocation.node}/{invocation.boot} answers {invocation.job.name} of {invocation.job.client} from "
                f"its state as of {label}; {committed} was committed when it was sent"
            )

    def ended(self, node: ObservedNode, why: str) -> None:
        self._asked = {key: asked for key, asked in self._asked.items() if key[0] != node.name}
