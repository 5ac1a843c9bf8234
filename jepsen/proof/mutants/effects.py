"""Bugs in activation, dispatch and the answers to clients."""

from ....outbox.dispatch import policy
from ....outbox.dispatch.authority import Authority
from ....outbox.dispatch.barrier import NoOpBarrier
from ....outbox.dispatch.choosing.queue import DispatchQueue
from ....outbox.dispatch.choosing.rate_limit import RateLimit
from ....outbox.dispatch.deadlines import Deadlines
from ....outbox.dispatch.dispatcher import Dispatcher
from ....outbox.dispatch.replacements import Replacements
from ....outbox.dispatch.resource_session import ResourceSession
from ....outbox.service.answers import ClientAnswers
from ....raft.node.cluster_time import ClusterTime
from ....raft.node.loop import RaftLoop
from ....raft.node.waiters.proposals import Waiters
from .mutant import mutants_of

_mutant = mutants_of("effects")


_WITHOUT_SECOND_RATE_CHECK = ((RateLimit.may_send, "return False", "pass"),)
MUTANTS = (
    _mutant("a leader acts before the no-op barrier", NoOpBarrier.__init__, "is_passed = False", "is_passed = True"),
    _mutant(
        "resources are not claimed",
        ResourceSession.claim,
        "checked_fence(self.name, await resource.claim(token, holder))",
        "None",
    ),
    _mutant("authority is never revoked", Authority.revoke, "self._revoked = True", "pass"),
    _mutant(
        "a new leader does not queue inherited commands",
        ResourceSession.fill,
        "self.dispatcher.queue.offer(command)",
        "pass",
    ),
    _mutant(
        "an effect that needs a committed dispatch does not wait for it",
        Dispatcher._start,
        "batch.before_commit = self._resource.guarantee is Guarantee.FENCED and self._may_run_before_commit(commands)",
        "batch.before_commit = True",
    ),
    _mutant(
        "a lane goes on before its head's failure is known",
        Dispatcher._propose_outcomes,
        "if succeeded == len(batch.outcomes):",
        "if True:",
    ),
    _mutant(
        "a failed lane head moves to the end of its lane",
        DispatchQueue.release_lane,
        "self._lanes[name].extendleft(reversed(returned))",
        "self._lanes[name].extend(returned)",
    ),
    _mutant(
        "a lane skips a command in doubt",
        DispatchQueue._enter_lane,
        "while lane and lane[0].state in TERMINAL:",
        "while lane and not self.startable(lane[0]):",
    ),
    _mutant(
        "a naked attempt without a response is retried",
        policy.judge,
        "elif status == AttemptStatus.UNKNOWN and guarantee is Guarantee.NAKED:",
        "elif False:",
    )._replace(
        # The dispatcher checks the same rule again before it repeats a command.
        also=((Dispatcher._why_not_repeated, "guarantee is Guarantee.NAKED", "False"),)
    ),
    _mutant(
        "more effects run at once than the resource takes",
        Dispatcher.pump,
        " and self._calls < concurrency:",
        ":",
    ),
    _mutant(
        "retries are timed by the wall clock",
        RaftLoop.cluster_time_ns,
        "return self.cluster_time.now_ns()",
        "return self._clock.time_ns()",
    ),
    _mutant(
        "the leader's clock alone moves cluster time",
        ClusterTime._advance,
        "self._offset = max(self._offset, survey.low)",
        "self._offset = max(self._offset, self._own_offset())",
    ),
    _mutant(
        "deadlines never expire",
        Deadlines._expire,
        "elif command.state in _FREE:",
        "elif False:",
    ),
    _mutant("a paused resource is sent more commands", Dispatcher.paused.fget, "return ", "return False and "),  # type: ignore[attr-defined]  # mypy takes the property for a method.
    _mutant(
        "an attempt that waited for its dispatch ignores a pause",
        Dispatcher.dispatched,
        "self.paused",
        "False",
    ),
    _mutant("attempts do not count against the rate", RateLimit.started, "commands * self._interval_ns", "0")._replace(
        also=_WITHOUT_SECOND_RATE_CHECK
    ),
    _mutant(
        "a new leader starts with a full burst",
        RateLimit.__init__,
        "self._empty_at_ns = now_ns",
        "self._empty_at_ns = 0",
    )._replace(also=_WITHOUT_SECOND_RATE_CHECK),
    _mutant(
        "a reloaded resource is replaced while its calls are running",
        Replacements.advance,
        "(old and old.executing) or is_opening or (session and not session.dispatcher.idle)",
        "False",
    ),
    _mutant(
        "a retry never becomes due", Dispatcher.pump, "queue.wake(cluster_now, self._context.gate.cleared_ns)", "pass"
    ),
    _mutant(
        "an overwritten proposal is reported as committed",
        Waiters._decide,
        "ours = sum(1 for entry in entries if entry.term == batch.term)",
        "ours = len(entries)",
    ),
    _mutant(
        "a command is reported as done before it has finished",
        ClientAnswers._answer_submission,
        "elif wait < _UNTIL_DONE or command.state in TERMINAL:",
        "elif True:",
    ),
)
