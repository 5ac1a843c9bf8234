"""The ``lease.*`` calls, and the limits on them.

Keep-alives bypass the log and every limit. Requests for new leases are admitted a few batches at a time, so that a
burst of them cannot delay renewals by much. Limits are checked before proposing rather than when applying, so that
different versions may have different limits.
"""

from typing import Any

from ...base.errors import Busy, LeaseLost, TooLarge
from ...base.replies import Reply
from ...leases.service.keeper import LeaseKeeper
from ...leases.service.quorum import Quorum
from ...leases.state.codec import Checkpoint, Grant, Revoke
from ...leases.state.protocol import WAIT_S, LeaseStatus, Report, checked_name, lease_key, lease_number, session_hash
from ...leases.state.state import checkpoint_size
from .. import leases as api
from ..method import Empty, serves

LEASES_MAX = 250_000
WAITERS_MAX = 10_000
"""The most leases that may be queued for one scope."""
CHECKPOINTS_BYTES_MAX = 64 << 20
GRANTS_IN_FLIGHT_MAX = 2000


class HolderCalls:
    def __init__(self, keeper: LeaseKeeper, quorum: Quorum) -> None:
        self._keeper = keeper
        self._machine = keeper.machine
        self._quorum = quorum
        self._in_flight = 0
        self._in_flight_by_scope: dict[str, int] = {}
        self._in_flight_bytes = 0

    def _session(self, request: api.SessionRequest[Any]) -> bytes:
        self._quorum.require_leader()
        return session_hash(request.session)

    @serves(api.GrantLeases)
    def _grant(self, request: api.GrantLeases, reply: Reply[api.Reports]) -> None:
        if self._in_flight >= GRANTS_IN_FLIGHT_MAX:
            raise Busy(f"{self._in_flight} requests for leases are in progress", next_step="retry")
        session = self._session(request)
        keeper, term, requested = self._keeper, self._keeper.term, self._keeper.requested
        for name in dict.fromkeys([row[1] for row in request.leases] + [row[3] for row in request.leases]):
            checked_name("scope or holder", name)
        grants: list[Grant] = []
        reports: list[Report] = []
        for number, scope, ttl_ms, holder, queue in request.leases:
            grant = Grant(keeper.incarnation, lease_key(session, number), scope, ttl_ms, holder, queue)
            if reason := self._limit_reached(grant):
                reports.append((number, LeaseStatus.FULL, reason, b""))
            else:
                grants.append(grant)
                self._count(scope, 1)
        keeper.counts["requested"] += len(request.leases)
        keeper.counts["refused"] += len(reports)

        def granted(_: object) -> api.Reports:
            # Also renew the leases. The client measures a lease's TTL from this request, even if an earlier request
            # created the lease.
            self._quorum.require_leader(term)
            now = keeper.loop.now()
            reports.extend(self._report(each.key, *keeper.renew(each.key, now, measured=False)) for each in grants)
            return api.Reports(reports)

        def ended(body: Any, error: BaseException | None) -> None:
            while grants:
                grant = grants.pop()
                self._count(grant.scope, -1)
                _add(requested, grant.key, -1)
            reply(body, error)

        # A client repeats a request that takes long. Appending all of it again could keep a slow log slow for ever.
        # The last grant is always appended: its commit confirms this leader, and follows that of the earlier request.
        # So are grants that do not queue, whose clients would not ask again if the log had refused the earlier request.
        new = [each for each in grants[:-1] if not (each.queue and each.key in requested)]
        for each in grants:
            _add(requested, each.key, 1)
        self._quorum.commit(new + grants[-1:], ended, granted)

    def _limit_reached(self, grant: Grant) -> str:
        state, scope = self._machine.state, grant.scope
        if grant.key in state.leases:
            return ""
        if len(state.leases) + self._in_flight >= LEASES_MAX:
            return f"the cluster has reached its limit of {LEASES_MAX} leases"
        ahead = (scope in state.holders) + len(state.queues.get(scope, ())) + self._in_flight_by_scope.get(scope, 0)
        return f"scope {scope!r} has reached its limit of {WAITERS_MAX} waiters" if ahead > WAITERS_MAX else ""

    def _count(self, scope: str, step: int) -> None:
        self._in_flight += step
        _add(self._in_flight_by_scope, scope, step)

    def _report(self, key: bytes, status: LeaseStatus, token: str) -> Report:
        state = self._machine.state
        return lease_number(key), status, token, state.checkpoints.get(state.leases[key].scope, b"") if token else b""

    @serves(api.RenewLeases)
    def _keep_alive(self, request: api.RenewLeases, reply: Reply[api.Reports]) -> None:
        session = self._session(request)

        def renewed() -> api.Reports:
            now, reports = self._keeper.loop.now(), []
            for number, known in request.leases:
                key = lease_key(session, number)
                status, token = self._keeper.renew(key, now)
                if token != known or not (token or status is LeaseStatus.WAITING):
                    reports.append(self._report(key, status, token))
            return api.Reports(reports)

        self._quorum.confirm(reply, renewed)

    @serves(api.RevokeLeases)
    def _revoke(self, request: api.RevokeLeases, reply: Reply[Empty]) -> None:
        session = self._session(request)
        keys = [lease_key(session, number) for number in request.leases]
        # A repeat leaves out the leases that are gone. As with grants, the commit of the last one confirms this leader.
        left = [key for key in keys[:-1] if key in self._machine.state.leases or key in self._keeper.requested]
        changes = [Revoke(self._keeper.incarnation, key) for key in left + keys[-1:]]
        self._quorum.commit(changes, reply, lambda _: Empty())

    @serves(api.SaveCheckpoint)
    def _checkpoint(self, request: api.SaveCheckpoint, reply: Reply[Empty]) -> None:
        session = self._session(request)
        key, state = lease_key(session, request.lease), self._machine.state
        old = state.checkpoints.get(state.leases[key].scope, b"") if key in state.leases else b""
        growth = max(checkpoint_size(request.data) - checkpoint_size(old), 0)
        if growth and state.checkpoint_bytes + self._in_flight_bytes + growth > CHECKPOINTS_BYTES_MAX:
            raise TooLarge(
                f"the checkpoints of all scopes have reached their limit of {CHECKPOINTS_BYTES_MAX} bytes",
                next_step='delete those of unused scopes with leader.save(b"")',
            )

        def saved(result: object) -> Empty:
            if result is None:
                raise LeaseLost(f"token {request.token} no longer holds its scope")
            return Empty()

        def ended(body: Any, error: BaseException | None) -> None:
            self._in_flight_bytes -= growth
            reply(body, error)

        self._in_flight_bytes += growth
        change = Checkpoint(self._keeper.incarnation, key, request.token, request.sequence, request.data)
        self._quorum.commit([change], ended, saved)

    @serves(api.WaitForLeases)
    def _wait(self, request: api.WaitForLeases, reply: Reply[api.News]) -> None:
        session = self._session(request)
        keeper = self._keeper
        # End the session's earlier poll. The client has abandoned it, but it would still consume notifications.
        keeper.sessions.wake(session, Busy("replaced by a later call"))

        def news() -> api.News:
            return api.News([lease_number(key) for key in keeper.news.pop(session, ())])

        if session in keeper.news:
            reply(news(), None)
        else:
            keeper.sessions.add(session, reply, news, WAIT_S)


def _add(counts: dict[Any, int], key: str | bytes, step: int) -> None:
    """Change a count, and forget its key at zero."""
    if count := counts.pop(key, 0) + step:
        counts[key] = count
