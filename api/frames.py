"""Queues the frames of submissions and proposals that arrive, and the answers that leave."""

from collections import defaultdict
from collections.abc import Callable, Sequence
from operator import itemgetter

from ..base.errors import FencepostError
from ..outbox.requests import Answer, AnswerStatus, Connection, Key, ProposeRequest, SubmitRequest, Wait
from ..raft.node.budget import WorkQueue
from ..raft.node.loop import RaftLoop
from ..raft.node.observers import LoopObserver

_body = itemgetter(-1)


class Frames(LoopObserver):
    """Submissions and proposals share it, so that they keep their order and have one budget.

    A turn's answers leave in one frame per connection.
    """

    def __init__(self, loop: RaftLoop, leader_address: Callable[[str], str]) -> None:
        """``leader_address(node_id)`` returns a node's client address, or "" if it is unknown."""
        self._loop = loop
        self._leader_address = leader_address
        self._incoming = WorkQueue(loop)
        self.answers: defaultdict[Connection, list[Answer]] = defaultdict(list)
        self.draining = False
        """Whether new writes are refused, because the node is about to stop."""

    def offer(
        self, job: Callable[[], None], connection: Connection, requests: Sequence[SubmitRequest | ProposeRequest]
    ) -> None:
        """Run the job that handles these requests, now or in a later turn, unless too many are waiting."""
        if not self._incoming.offer(job, map(_body, requests)):
            self.overloaded(connection, requests)

    def overloaded(self, connection: Connection, requests: Sequence[SubmitRequest | ProposeRequest]) -> None:
        keys = [(connection, each.request_id, int(Wait.DONE)) for each in requests]
        self.answer_all(keys, AnswerStatus.RETRY, "BUSY", "too many requests wait for this node")

    def queue(self, connection: Connection, answer: Answer) -> None:
        self.answers[connection].append(answer)

    def answer_all(self, keys: Sequence[Key], status: AnswerStatus, code: str, detail: str) -> None:
        term = self._loop.raft.current_term
        for connection, request_id, _ in keys:
            self.queue(connection, Answer(request_id, int(status), 0, term, False, "", b"", code, detail))
        self.send_soon()

    def refuse(self, connection: Connection, request_id: int, error: FencepostError) -> None:
        status = int(AnswerStatus.REFUSED)
        self.queue(connection, Answer(request_id, status, 0, 0, False, "", b"", error.code, error.message))
        self.send_soon()

    def without(self, refusals: dict[int, str], keys: list[Key], data: list[bytes]) -> tuple[list[Key], list[bytes]]:
        """Answer BUSY to the requests at the positions of ``refusals``, and return the others."""
        for position, reason in refusals.items():
            self.answer_all([keys[position]], AnswerStatus.RETRY, "BUSY", reason)
        if refusals:
            keys = [key for position, key in enumerate(keys) if position not in refusals]
            data = [body for position, body in enumerate(data) if position not in refusals]
        return keys, data

    def refused(self, keys: Sequence[Key], code: str, leader: str) -> None:
        """This and the next two methods answer for the ``ProposalSink`` methods of the same names."""
        if code == "TOO_LARGE":
            limit = self._loop.raft.options.entry_bytes_max
            self.answer_all(keys, AnswerStatus.REFUSED, code, f"an entry holds at most {limit} bytes")
        else:
            detail = self._leader_address(leader) if code == "NOT_LEADER" and leader else ""
            self.answer_all(keys, AnswerStatus.RETRY, code, detail)

    def lost(self, keys: Sequence[Key]) -> None:
        self.answer_all(keys, AnswerStatus.RETRY, "LEADERSHIP_LOST", "")

    def unknown(self, keys: Sequence[Key]) -> None:
        self.answer_all(keys, AnswerStatus.UNKNOWN, "OUTCOME_UNKNOWN", "leadership was lost before it committed")

    def send_soon(self) -> None:
        """Schedule a turn for the queued answers. A stopped node has no more turns, so it sends them now."""
        if self._loop.stopped:
            self.stopped()
        else:
            self._loop.wake()

    def before_turn_ends(self, now: int) -> None:
        if answers := self.answers:
            self.answers = defaultdict(list)
            for connection, batch in answers.items():
                connection.answer(batch)

    def stopped(self) -> None:
        self.before_turn_ends(0)
