"""Simulated clients, whose requests and answers form a run's history.

A client retries a command with the same operation id after the answer ``retry`` or ``unknown``, or after a timeout. A
plain proposal has no id, so the client cannot safely retry it if its outcome is unknown.
"""

from collections.abc import Callable, Sequence
from typing import Any

from ....base.backoff import backoff
from ....base.errors import FencepostError, NotLeader, OutcomeUnknown
from ....base.errors import Outcome as OutcomeOf
from ....base.units import MILLISECOND, SECOND
from ....client.uncertainty import after_unknown
from ....outbox.requests import Answer, AnswerStatus, ProposeRequest, SubmitRequest, Wait
from ....outbox.state.codec import Command, encode
from ....outbox.state.command_state import CommandState
from ....transport.wire.codec import ErrorBody, error_of
from ..node import SimNode, node_at
from ..streams import stream
from .jobs import Fate, Invocation, Job, Kind, Reply
lazy from ..world import World

TIMEOUT_NS = 3 * SECOND
BACKOFF_NS = 50 * MILLISECOND
"""The initial upper bound of the retry delay; doubles with each retry."""
BACKOFF_MAX_NS = 1 * SECOND


class SimConnection:
    """One client's connection to one node process. Implements ``ports.Connection``."""

    def __init__(self, client: Client, node: SimNode) -> None:
        self.client = client
        self.node = node
        node.process.at_death(self._reset)

    def _reset(self) -> None:
        if not self.node.process.silent and self is self.client.connection:
            self._send(self.client.on_reset)

    def _send(self, callback: Callable[..., None], *arguments: object) -> None:
        world = self.client.world
        if self.node.name not in world.clients_cut:
            world.later(self.client.latency_ns(), callback, self, *arguments)

    def answer(self, answers: Sequence[Answer | Reply]) -> None:
        self._send(self.client.on_answers, answers)

    def reply(self, request_id: int, body: Any) -> None:
        self.answer([Reply(request_id, body, None)])

    def reply_error(self, request_id: int, error: FencepostError) -> None:
        self.answer([Reply(request_id, None, error)])


class Client:
    """A simulated client, which runs one job (a request with its retries) at a time. In its methods, ``at`` names the
    node to try first. By default the client looks for the leader.
    """

    def __init__(self, world: World, name: str) -> None:
        self.world = world
        self.name = name
        self.job: Job | None = None
        self.leader_hint = ""
        self.random = stream(world.seed, f"client {name}").random
        """The random stream for latency and routing. The choice of jobs uses a separate stream."""
        self.connection: SimConnection | None = None
        self.asleep = False
        """While this is set, the client sends a job's first request, but hears no answer and does not retry."""
        self._invocation: Invocation | None = None
        self._retries = 0

    def latency_ns(self) -> int:
        return 200_000 + int(self.random() * 800_000)

    # -- jobs ---------------------------------------------------------------------------------------

    def submit(
        self,
        operation_id: str,
        *,
        resource: str = "",
        effect: str = "credit",
        lane: str = "",
        payload: bytes = b"{}",
        wait: Wait = Wait.DONE,
        at: str = "",
        not_before_ns: int = 0,
        deadline_ns: int = 0,
    ) -> Job:
        resource = resource or next(iter(self.world.resources))
        data = encode(Command(operation_id, resource, effect, lane, payload, not_before_ns, deadline_ns))
        return self._begin(Job(self.name, Kind.SUBMIT, operation_id, data, wait=wait), at)

    def repeat(self, command: Command, wait: Wait, *, at: str) -> Job:
        """Resubmit a command once, to learn its outcome."""
        job = Job(self.name, Kind.SUBMIT, command.operation_id, encode(command), wait=wait, once=True)
        return self._begin(job, at)

    def submit_garbage(self, data: bytes, *, at: str) -> Job:
        return self._begin(Job(self.name, Kind.GARBAGE, f"garbage {data!r}", data, once=True), at)

    def propose(self, name: str, data: bytes, *, at: str = "") -> Job:
        """Propose an entry for the application's state machine."""
        return self._begin(Job(self.name, Kind.PROPOSE, name, data=data), at)

    def read(self, key: str, *, consistency: str = "linearizable", at: str = "", name: str = "") -> Job:
        """Read a register or a list: ``linearizable``, ``lease`` or ``stale``. Any node may be asked."""
        parameters = {"key": key, "consistency": consistency}
        method = "registers.view" if self.world.on_disk else "registers.read"
        job = Job(self.name, Kind.READ, name or f"read {key}", method=method, parameters=parameters)
        return self._begin(job, at)

    def call(self, method: str, *, at: str = "", once: bool = False, **parameters: Any) -> Job:
        """Call a node's method. The call is retried only after a retryable error, and never if ``once`` is set."""
        return self._begin(Job(self.name, Kind.CALL, method, method=method, parameters=parameters, once=once), at)

    def abandon(self) -> None:
        """Give up the running job, if any, without calling its completion callback ``then``."""
        if self.job is not None:
            self.job.then = self._invocation = None
            self._end(self.job, Fate.UNKNOWN, None)

    def wake(self) -> None:
        self.asleep = False
        if self.job is not None and self._invocation is None:
            self._retry(self.job)

    def _begin(self, job: Job, at: str) -> Job:
        if self.job is not None:
            raise AssertionError(f"{self.name} is still running {self.job}")
        self.job = job
        job.begun_ns = self.world.agenda.now_ns
        self._retries = 0
        self._request(job, at)
        return job

    # -- requests -----------------------------------------------------------------------------------

    def _choose(self) -> str:
        world = self.world
        if self.leader_hint and self.random() < 0.9:
            return self.leader_hint
        names = world.names
        return names[int(self.random() * len(names))]

    def _request(self, job: Job, at: str = "") -> None:
        if self.job is not job:
            return
        world = self.world
        name = at or self._choose()
        node = world.hosts[name].node
        request_id = world.next_request_id()
        boot = node.boot if node is not None else 0
        invocation = self._invocation = Invocation(job, request_id, name, boot, world.agenda.now_ns)
        job.tries.append(invocation)
        for hook in world.hooks.on_invoked:
            hook(invocation)
        if node is None:
            world.outside.call_after_ns(self.latency_ns(), self._unanswered, invocation)
            return
        connection = self.connection
        if connection is None or connection.node is not node:
            self._close()
            connection = self.connection = SimConnection(self, node)
        world.outside.call_after_ns(TIMEOUT_NS, self._unanswered, invocation)
        if name in world.clients_cut:
            return
        service, send, delay_ns = node.service, node.process.loop.call_after_ns, self.latency_ns()
        if job.kind in (Kind.SUBMIT, Kind.GARBAGE):
            send(delay_ns, service.submit, connection, [SubmitRequest(request_id, int(job.wait), job.data)])
        elif job.kind is Kind.PROPOSE:
            send(delay_ns, service.propose, connection, [ProposeRequest(request_id, job.data)])
        else:
            send(delay_ns, service.call, connection, request_id, job.method, job.parameters)

    def _close(self) -> None:
        connection, self.connection = self.connection, None
        if connection is not None:
            node = connection.node
            node.process.loop.call_after_ns(self.latency_ns(), node.service.closed, connection)

    # -- responses ----------------------------------------------------------------------------------

    def on_reset(self, connection: SimConnection) -> None:
        if connection is self.connection:
            self.connection = None
            if self._invocation is not None:
                self._unanswered(self._invocation)

    def on_answers(self, connection: SimConnection, answers: Sequence[Answer | Reply]) -> None:
        if connection is not self.connection or self.asleep:
            return
        for answer in answers:
            invocation = self._invocation
            if invocation is not None and answer.request_id == invocation.request_id:
                self._answered(invocation, answer)

    def _unanswered(self, invocation: Invocation) -> None:
        if invocation is not self._invocation:
            return
        self._record(invocation, None)
        self._close()
        self.leader_hint = ""
        job = invocation.job
        if job.kind in (Kind.PROPOSE, Kind.CALL) and invocation.boot:
            self._end(job, Fate.UNKNOWN, None)
        else:
            self._retry(job)

    def _record(self, invocation: Invocation, answer: Answer | Reply | None) -> None:
        self._invocation = None
        invocation.answer = answer
        invocation.answered_ns = self.world.agenda.now_ns
        for hook in self.world.hooks.on_answered:
            hook(invocation, answer)

    def _answered(self, invocation: Invocation, answer: Answer | Reply) -> None:
        self._record(invocation, answer)
        if isinstance(answer, Reply):
            self._replied(invocation, answer)
            return
        self.world.trace.mix(self.world.agenda.now_ns, -3, answer.request_id, answer.status, answer.index)
        job, status = invocation.job, answer.status
        if status == AnswerStatus.DONE:
            self.leader_hint = invocation.node
            self._end(job, Fate.DONE, answer)
        elif status == AnswerStatus.REFUSED:
            self._end(job, _fate_of_refusal(job, answer), answer)
        elif status == AnswerStatus.UNKNOWN and (job.kind is Kind.PROPOSE or answer.state == CommandState.IN_DOUBT):
            self._end(job, Fate.UNKNOWN, answer)
        else:
            self.leader_hint = node_at(answer.detail) if answer.code == "NOT_LEADER" else ""
            self._retry(job)

    def _replied(self, invocation: Invocation, reply: Reply) -> None:
        """Handle the reply to a read or method call.

        Reads have no side effects, so they are retried after any error.
        """
        job, error = invocation.job, reply.error
        self.world.trace.mix(self.world.agenda.now_ns, -5, reply.request_id, error is None)
        if error is None:
            self._end(job, Fate.DONE, reply)
        elif job.kind is Kind.READ or error.outcome is OutcomeOf.RETRY:
            if isinstance(error, NotLeader):
                self.leader_hint = ""
            self._retry(job)
        else:
            self._end(job, Fate.UNKNOWN if error.outcome is OutcomeOf.UNKNOWN else Fate.REFUSED, reply)

    def _retry(self, job: Job) -> None:
        if job.once:
            self._end(job, Fate.UNKNOWN, None)
        if job.once or self.asleep:
            return
        pause_ns = int(self.random() * backoff(BACKOFF_NS, BACKOFF_MAX_NS, self._retries)) + MILLISECOND
        self._retries += 1
        self.world.outside.call_after_ns(pause_ns, self._request, job)

    def _end(self, job: Job, fate: Fate, answer: Answer | Reply | None) -> None:
        job.fate = fate
        job.final = answer
        job.ended_ns = self.world.agenda.now_ns
        self.job = None
        if job.then is not None:
            job.then()


def _fate_of_refusal(job: Job, answer: Answer) -> Fate:
    """Decide a job's outcome after its last try was refused, as the real clients do. If an earlier try may have been
    executed, the outcome is unknown despite the refusal.
    """
    earlier = [each.answer for each in job.tries[:-1] if each.boot]
    unknown = any(not isinstance(each, Answer) or each.status == AnswerStatus.UNKNOWN for each in earlier)
    refusal = error_of(ErrorBody(answer.code, answer.detail, OutcomeOf.REFUSED, [], ""))
    error = after_unknown(OutcomeUnknown("no answer") if unknown else None, refusal)
    return Fate.UNKNOWN if isinstance(error, OutcomeUnknown) else Fate.REFUSED
