"""Sends, retries and expires the requests of a client.

A request is a table entry and a future, with no task, lock or timer. Requests from one loop iteration share frames,
and one periodic sweep checks deadlines and silent links. See docs/lifecycle.md::

    done, refused         the future completes
    retry                 not executed: resent
    unknown, link lost    a submission is resent, and now ends only with a definite answer or OutcomeUnknown;
                          a proposal fails with OutcomeUnknown
    late, with new leader a submission is sent to the new leader too; a proposal waits
    silent, and replaced  the same, without waiting until the request is late (silence.py)
    deadline              OutcomeUnknown if it may have been executed, otherwise the cause of the delay

The submissions of a lane are sent and resent in order (lanes.py). A proposal with an id does not wait for a replaced
leader. It fails with OutcomeUnknown, so that proposals.py or an embedded node can repeat it in another form.
"""

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from ..base.backoff import backoff
from ..base.errors import FencepostError
from ..outbox.requests import COMMIT_NOTICE, DONE_WITH_NOTICE, Answer, AnswerStatus, Wait
from ..transport.alarm import NEVER, Alarm
from ..transport.backoff import jittered_s
from ..transport.wire.codec import Welcome, encode_propose, encode_submit
from ..transport.wire.handshake import check_welcome_to_client
from .lanes import ORDERED_MAX, Lanes
from .link import ClientLink, ClientOptions
from .requests import (
    Lane,
    Request,
    closed_error,
    closing_of,
    expiry_of,
    failure_of,
    held_back,
    is_almost_over,
    no_endpoint,
    note_commit,
    refusal_of,
    too_late,
)
from .reroutes import Reroutes
from .search import LATE_SWEEPS, LeaderSearch
lazy from .session import Session

FLUSH_REQUESTS = 256
"""Once this many requests are queued they are sent at once, so the cluster works while the client prepares more."""
BATCH_BYTES_MAX = 2 * 1024 * 1024
TIMEOUT_S_MAX = 1e9
"""Longer timeouts, such as ``math.inf``, are capped at this value."""

_DONE = int(AnswerStatus.DONE)
_REFUSED = int(AnswerStatus.REFUSED)
_UNKNOWN = int(AnswerStatus.UNKNOWN)
_UNTIL_DONE = int(Wait.DONE)
_S = 1_000_000_000


class Engine:
    """Holds the pending requests of one event loop. :class:`LeaderSearch` chooses the node that they are sent to."""

    def __init__(self, addresses: Sequence[str], options: ClientOptions) -> None:
        self.options = options
        self._unreached_since_ns = 0
        self._now = options.now_ns
        self.closed = False
        self._loop: asyncio.AbstractEventLoop | None = None
        self._last_id = 0
        self._table: dict[int, Request] = {}
        self._waiting: list[Request] = []
        self._delayed: list[tuple[int, Request]] = []
        self._lanes = Lanes()
        self._flush_scheduled = False
        self._wake_alarm = Alarm(self._now, self._wake)
        self._sweep_alarm = Alarm(self._now, self._sweep)
        self._link_check_at_ns = 0
        """When the links are next checked for silence. ``_sweep`` runs earlier if a request's deadline comes first."""
        self._restart_ns = 0
        """The time from which the next sweep counts all timeouts anew, or 0."""
        self.on_unsure_replay: Callable[[str], None] = lambda operation_id: None
        """Is told of each answer ``replayed`` that an earlier try of the same request may have caused."""
        self.reroutes = Reroutes()
        self.session: Session | None = None
        self.proposer: object = None
        self.incarnation = 0
        """The highest cluster incarnation that has shown a leader."""
        self.cluster_id = ""
        """The cluster of the node that was reached last."""
        self.search = LeaderSearch(addresses, self, options, self._wake_alarm)
        self.endpoints = self.search.endpoints

    def learn_from(self, other: Engine) -> None:
        """Copy what is known about the cluster from ``other``, the same client's engine on another event loop."""
        self.endpoints.learn_from(other.endpoints)
        self.reroutes = other.reroutes
        self.incarnation = other.incarnation

    def use_strict_lanes(self) -> None:
        self._lanes.strict = True

    def restart_timeouts(self) -> None:
        """Count the timeouts of all pending requests from now. The next sweep does the work, so this is cheap."""
        self._restart_ns = self._now()

    def start(
        self,
        wait: int,
        data: bytes,
        operation_id: str,
        timeout_s: float,
        lane: Lane | None = None,
        *,
        proposal: bool = False,
    ) -> asyncio.Future[Answer]:
        """Queue a command or a proposal. The future completes within the timeout."""
        if self.closed:
            raise closed_error()
        loop = self._loop
        if loop is None:
            loop = self._loop = asyncio.get_running_loop()
        self._last_id = request_id = self._last_id + 1
        if timeout_s > TIMEOUT_S_MAX:
            timeout_s = TIMEOUT_S_MAX
        now = self._now()
        deadline_ns = now + int(timeout_s * _S)
        future: asyncio.Future[Answer] = loop.create_future()
        request = Request(request_id, wait, data, operation_id, proposal, now, deadline_ns, timeout_s, future)
        self._table[request_id] = request
        if lane is None or self._lanes.join(request, lane):
            self._waiting.append(request)
        elif self._lanes.strict:
            request.deadline_ns = NEVER
        if not self._flush_scheduled:
            self._flush_scheduled = True
            loop.call_soon(self._flush)
        elif len(self._waiting) == FLUSH_REQUESTS:
            self._flush()
        if deadline_ns < self._sweep_alarm.at_ns:
            self._watch(deadline_ns)
        return future

    @property
    def waiting(self) -> bool:
        return bool(self._waiting)

    def may_send(self) -> None:
        """Schedule the sending of queued requests."""
        if not self._flush_scheduled and self._waiting and self._loop is not None and not self.closed:
            self._flush_scheduled = True
            self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        """Send queued requests to the presumed leader, or start searching for a leader."""
        self._flush_scheduled = False
        if self.closed or not self._waiting:
            return
        link = self.search.link()
        if link is None or link.full:
            return
        waiting, self._waiting = self._waiting, []
        submits: list[tuple[int, int, bytes]] = []
        proposals: list[tuple[int, bytes]] = []
        size, room = 0, ORDERED_MAX
        for at, first in enumerate(waiting):
            run = (first,) if first.lane is None else self._lanes.run(first)
            # A lane is not cut to fill a frame, because its rest would have to wait for that frame's commit.
            if size >= BATCH_BYTES_MAX or (first.lane is not None and len(run) > room):
                self._waiting = waiting[at:] + self._waiting
                self.may_send()  # This checks for backpressure between frames.
                break
            for request in run:
                if request.lane is not None:
                    room -= 1
                    if error := self._lanes.obstacle(request):
                        self._fail(request, error)
                if request.future.done():
                    self._forget(request)
                    continue
                if size >= BATCH_BYTES_MAX or request.link is not None:
                    break
                if request.last_code and too_late(request, self._now()):
                    break  # The request is not resent, and will fail at its deadline.
                request.link = link
                request.sweeps = 0
                if request.proposal:
                    proposals.append((request.request_id, request.data))
                elif request.lane is None or request.wait != _UNTIL_DONE:
                    submits.append((request.request_id, request.wait, request.data))
                else:  # The rest of the lane waits for this command's commit only.
                    submits.append((request.request_id, DONE_WITH_NOTICE, request.data))
                size += len(request.data)
        link.outstanding += len(submits) + len(proposals)
        if submits:
            link.write(encode_submit(submits))
        if proposals:
            link.write(encode_propose(proposals))

    def leader_confirmed(self, link: ClientLink, replaced: ClientLink | None) -> None:
        for request in list(self._table.values()):
            old = request.link
            if old is None or old is link or not request.operation_id:
                continue
            if old is replaced or request.sweeps >= LATE_SWEEPS:
                self._maybe_executed(request, f"{old.endpoint.address} received it and no longer leads")
        self._waiting.sort(key=lambda request: request.request_id)

    def refused_by_all(self) -> None:
        for request in list(self._table.values()):
            if not request.uncertain and request.link is None and (refusal := self.endpoints.refusal()):
                self._fail(request, refusal)
            elif request.link is None and self.endpoints.credentials_refusal():
                self._fail(request, failure_of(request, self.endpoints.tried()))

    def welcomed(self, link: ClientLink, welcome: Welcome) -> None:
        check_welcome_to_client(self.options.cluster_id, welcome, incarnation=self.incarnation)
        self.cluster_id, link.incarnation = welcome.cluster_id, welcome.incarnation

    def leader_seen(self, link: ClientLink) -> None:
        """Give up all older incarnations for good.

        A handshake is not enough for that. One node that was restored by mistake has a higher incarnation too, but
        never a leader, and must not turn the client away from the healthy majority.
        """
        if link.incarnation > self.incarnation:
            self.incarnation = link.incarnation
            for endpoint in self.endpoints:
                left = endpoint.link
                if left is not None and left.incarnation < link.incarnation:
                    left.leader_term = 0  # Terms of different incarnations cannot be compared.
                    left.abort(f"it has incarnation {left.incarnation}, others have {link.incarnation}")

    def link_lost(self, link: ClientLink) -> None:
        if self.closed or not self.search.lost(link):
            return
        for request in list(self._table.values()):
            if request.link is link:
                self._maybe_executed(request, f"the connection to {link.endpoint.address} was lost ({link.why})")
        self.may_send()

    def _maybe_executed(self, request: Request, why: str) -> None:
        """Handle a sent request whose answer will not arrive."""
        request.link = None
        request.uncertain = True
        request.why = why
        if request.proposal:
            self._fail(request, failure_of(request, self.endpoints.tried()))
        elif self._lanes.first(request) is request:
            self._waiting.append(request)

    def answered(self, link: ClientLink, answers: list[Answer]) -> None:
        table = self._table
        link.outstanding -= len(answers)
        # A node without a leader can still replay the answer of a finished command.
        if link.incarnation > self.incarnation and any(each.status == _DONE and not each.replayed for each in answers):
            self.leader_seen(link)
        first: Request | None = None
        for answer in answers:
            request = table.get(answer.request_id)
            if answer.status == COMMIT_NOTICE:
                link.outstanding += 1
            if request is None:
                continue  # Another node has already answered, or the request has expired.
            if answer.status != _DONE:
                self._not_done(link, request, answer)
            else:
                self._forget(request)
                first = first or request
                if not request.future.done():
                    if request.uncertain and answer.replayed and request.replayed is None:
                        self.on_unsure_replay(request.operation_id)
                    differs = request.replayed not in (None, answer.replayed) and not answer._was_known_to_resource
                    request.future.set_result(answer._replace(replayed=not answer.replayed) if differs else answer)
        if first is not None:
            now = self._now()
            self.search.executed_by(link.endpoint, now)
            self.reroutes.answered(link.endpoint.address, first.started_ns, now)

    def _not_done(self, link: ClientLink, request: Request, answer: Answer) -> None:
        if answer.index and request.link is link:  # The command is in the log, so nothing can overtake it any more.
            self._leave_lane(request)
        if answer.index and answer.status in (COMMIT_NOTICE, _UNKNOWN):
            note_commit(request, answer)
        if answer.status == COMMIT_NOTICE:
            return
        if answer.status == _REFUSED:
            self._fail(request, refusal_of(request, answer, link.endpoint.address))
            return
        request.last_code, request.last_detail = answer.code, answer.detail
        if answer.status == _UNKNOWN:
            request.uncertain = True
            request.why = f"{link.endpoint.address} does not know: {answer.detail or answer.code}"
            in_doubt = answer.state == "in-doubt"  # No node knows the outcome, so resending would not help.
            if not in_doubt:
                # The node may be deposed or partitioned and never learn the outcome, so resend the request to another
                # node.
                self.endpoints.move_on_from(link.endpoint)
            if in_doubt or request.proposal:
                self._fail(request, failure_of(request, self.endpoints.tried()))
                return
        elif answer.code == "NOT_LEADER":
            self.search.not_the_leader(link, answer)
        if request.link is not link:
            return  # The request has since been resent to another node, so wait for that node's answer.
        request.link = None
        if self._lanes.first(request) is not request:
            return  # It is resent together with the first request of its lane.
        if answer.code == "NOT_LEADER" and answer.status != _UNKNOWN:
            self._waiting.append(request)
            self.may_send()
            return
        request.tries += 1
        at = self._now() + int(jittered_s(self.options.randomness, 0.01, backoff(0.02, 0.5, request.tries)) * _S)
        self._delayed.append((at, request))
        self._wake_alarm.set(at)

    def _wake(self) -> None:
        now = self._now()
        self._waiting += [request for at, request in self._delayed if at <= now]
        self._delayed = [(at, request) for at, request in self._delayed if at > now]
        self._wake_alarm.set(min((at for at, _ in self._delayed), default=NEVER))
        self._flush()

    def _watch(self, at_ns: int) -> None:
        """Schedule ``_sweep`` for ``at_ns``, or for the next regular link check if that is earlier."""
        if self._sweep_alarm.at_ns == NEVER:
            self._link_check_at_ns = self._now() + int(self.options.sweep_s * _S)
        self._sweep_alarm.set(min(at_ns, self._link_check_at_ns))

    def _sweep(self) -> None:
        if self.closed:
            return
        now = self._now()
        # Dropping a silent link ends its proposals. The search for a successor goes on, for their callers' next tries.
        pending = bool(self._table)
        if now >= self._link_check_at_ns:
            self._link_check_at_ns = now + int(self.options.sweep_s * _S)
            self.search.sweep_links(self.options.sweep_s)
            late = False
            for request in self._table.values():
                request.sweeps += 1
                late = late or (request.link is not None and request.sweeps >= LATE_SWEEPS)
            self.search.sweep_requests(pending=pending, late=late)
            self._give_up_if_unreachable(now)
        if self._restart_ns:
            self._extend_deadlines(now)
        next_at = self._link_check_at_ns
        for request in list(self._table.values()):
            if request.future.done():
                self._forget(request)
            elif request.deadline_ns <= now:
                self._expire(request, now)
            elif request.deadline_ns < next_at:
                next_at = request.deadline_ns
        # While there is no leader the queue is never sent, so expired requests must be removed from it here.
        self._waiting = [request for request in self._waiting if not request.future.done()]
        if self._table or self.search.awaits_answers or self.search.silence.silent:
            self._sweep_alarm.set(next_at)
        else:
            self.search.silence.stop()

    def _extend_deadlines(self, now: int) -> None:
        for request in self._table.values():
            # ``_flush`` may have dropped a retry for lack of time. A request that is queued twice is sent only once.
            if request.link is None and too_late(request, now) and self._lanes.first(request) is request:
                self._waiting.append(request)
            request.deadline_ns = max(request.deadline_ns, self._restart_ns + int(request.timeout_s * _S))
        self._restart_ns = 0
        self.may_send()

    def _give_up_if_unreachable(self, now: int) -> None:
        if self.options.unreachable_after_s is None:
            return
        if not self._waiting or self.endpoints.any_up:
            self._unreached_since_ns = 0
        elif not self._unreached_since_ns:
            self._unreached_since_ns = now
        elif now - self._unreached_since_ns >= self.options.unreachable_after_s * _S:
            for request in list(self._table.values()):
                if not request.uncertain:
                    self._fail(request, no_endpoint(f"for {self.options.unreachable_after_s:g} s", self.endpoints))

    def call_on(self, link: ClientLink, method: str, parameters: dict[str, Any]) -> asyncio.Future[Any]:
        self._last_id = request_id = self._last_id + 1
        future = link.call(request_id, method, parameters)
        if method == "status" and link.incarnation > self.incarnation:
            future.add_done_callback(partial(self._look_for_leader, link))
        self._watch(NEVER)
        return future

    def _look_for_leader(self, link: ClientLink, reply: asyncio.Future[Any]) -> None:
        status = None if reply.cancelled() or reply.exception() else reply.result()
        if isinstance(status, dict) and (status.get("leader") or status.get("role") == "leader"):
            self.leader_seen(link)

    def _expire(self, request: Request, now: int) -> None:
        """End a request at its deadline, and the later ones of its lane whose time is almost up too.

        Those were submitted together with it, so they must not slip through in their last moment and leave a gap in
        the lane. A request with more time left may belong to another caller, and goes on unless lanes are strict.
        """
        error = expiry_of(request, self._lanes.first(request), self.endpoints)
        behind = [each for each in self._lanes.behind(request) if self._lanes.strict or is_almost_over(each, now)]
        self._fail(request, error)
        for each in behind:
            self._fail(each, held_back(each, request, error))

    def _fail(self, request: Request, error: FencepostError) -> None:
        self._lanes.failed(request, error)
        self._forget(request)
        if not request.future.done():
            request.future.set_exception(error)

    def _forget(self, request: Request) -> None:
        """The request may still be in the send queue. ``_flush`` skips requests whose future is done."""
        self._table.pop(request.request_id, None)
        if request.lane is not None:
            self._leave_lane(request)

    def _leave_lane(self, request: Request) -> None:
        if request.lane is None:
            return
        following = self._lanes.leave(request)
        if self._lanes.strict:
            now = self._now()
            for each in filter(None, (request, following)):
                each.deadline_ns = now + int(each.timeout_s * _S)
        if following is not None and following.link is None:
            self._waiting.append(following)
            self.may_send()

    async def close(self) -> None:
        """Fail all requests and close all connections."""
        if ending := self.abort():
            await asyncio.wait(ending, timeout=1.0)

    def abort(self) -> list[asyncio.Future[Any]]:
        """Close without waiting. Returns futures for the connections that are still closing."""
        if self.closed:
            return []
        self.closed = True
        self._wake_alarm.close()
        self._sweep_alarm.close()
        self.search.silence.close()
        tried = self.endpoints.tried()
        for request in list(self._table.values()):
            self._fail(request, closing_of(request, tried))
        tasks = [] if self.session is None else self.session.close()
        return [*tasks, *(ending for endpoint in self.endpoints for ending in endpoint.abort())]

    def disown(self) -> None:
        """Call in a forked child, to leave all requests and connections to the parent process."""
        self.closed = True
        for endpoint in self.endpoints:
            if endpoint.link is not None:
                endpoint.link.closed = True
