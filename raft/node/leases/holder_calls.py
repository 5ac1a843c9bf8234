"""The ``lease.*`` calls, and admission control.

Keep-alives bypass the log and every limit. New contenders are admitted a few batches at a time, so a herd of them
cannot delay renewals by much. Limits are checked here and not at apply, so that versions may differ in them.
"""

from __future__ import annotations

from typing import Any, TypeVar

import msgspec

from ...coordination.codec import Checkpoint, Grant, Revoke
from ...coordination.protocol import (
    WAIT_S,
    CheckpointCall,
    GrantCall,
    KeepAliveCall,
    Report,
    RevokeCall,
    SessionCall,
    Standing,
    checked_name,
    lease_key,
    lease_number,
    session_hash,
)
from ...coordination.state import checkpoint_size
from ...core.errors import Busy, CommandInvalid, LeaseLost, TooLarge
from ..admin.calls import AdminCall, Reply
from .keeper import LeaseKeeper
from .quorum import Quorum

C = TypeVar("C", bound=SessionCall)

LEASES_MAX = 250_000
WAITERS_MAX = 10_000
"""In one scope."""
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

    def methods(self) -> dict[str, AdminCall]:
        return {
            "lease.grant": self._grant,
            "lease.keep_alive": self._keep_alive,
            "lease.revoke": self._revoke,
            "lease.checkpoint": self._checkpoint,
            "lease.wait": self._wait,
        }

    def _parse(self, parameters: dict[str, Any], shape: type[C]) -> tuple[C, bytes]:
        """Returns the parameters and the hash of their session."""
        self._quorum.require_leader()
        try:
            call = msgspec.convert(parameters, shape)
        except msgspec.ValidationError as error:
            raise CommandInvalid(f"invalid parameters: {error}") from error
        return call, session_hash(call.session)

    def _grant(self, parameters: dict[str, Any], reply: Reply) -> None:
        if self._in_flight >= GRANTS_IN_FLIGHT_MAX:
            raise Busy(f"{self._in_flight} requests for leases are in progress", next_step="retry")
        call, session = self._parse(parameters, GrantCall)
        keeper, term = self._keeper, self._keeper.term
        for name in dict.fromkeys([row[1] for row in call.leases] + [row[3] for row in call.leases]):
            checked_name("scope or holder", name)
        grants: list[Grant] = []
        reports: list[Report] = []
        for number, scope, ttl_ms, holder, queue in call.leases:
            grant = Grant(keeper.incarnation, lease_key(session, number), scope, ttl_ms, holder, queue)
            if reason := self._limit_reached(grant):
                reports.append((number, Standing.FULL, reason, b""))
            else:
                grants.append(grant)
                self._count(scope, 1)
        keeper.counts["requested"] += len(call.leases)
        keeper.counts["refused"] += len(reports)

        def granted(_: object) -> dict[str, Any]:
            # Renewed, because the client counts from this request even if an earlier one created the lease.
            self._quorum.require_leader(term)
            now = keeper.loop.now()
            reports.extend(self._report(each.key, *keeper.renew(each.key, now, measured=False)) for each in grants)
            return {"leases": reports}

        def ended(body: Any, error: BaseException | None) -> None:
            while grants:
                self._count(grants.pop().scope, -1)
            reply(body, error)

        self._quorum.commit(tuple(grants), ended, granted)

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
        if count := self._in_flight_by_scope.pop(scope, 0) + step:
            self._in_flight_by_scope[scope] = count

    def _report(self, key: bytes, standing: Standing, token: str) -> Report:
        state = self._machine.state
        return lease_number(key), standing, token, state.checkpoints.get(state.leases[key].scope, b"") if token else b""

    def _keep_alive(self, parameters: dict[str, Any], reply: Reply) -> None:
        call, session = self._parse(parameters, KeepAliveCall)

        def renewed() -> dict[str, Any]:
            now, reports = self._keeper.loop.now(), []
            for number, known in call.leases:
                key = lease_key(session, number)
                standing, token = self._keeper.renew(key, now)
                if token != known or not (token or standing is Standing.WAITING):
                    reports.append(self._report(key, standing, token))
            return {"leases": reports}

        self._quorum.confirm(reply, renewed)

    def _revoke(self, parameters: dict[str, Any], reply: Reply) -> None:
        call, session = self._parse(parameters, RevokeCall)
        changes = [Revoke(self._keeper.incarnation, lease_key(session, number)) for number in call.leases]
        self._quorum.commit(changes, reply, lambda _: {})

    def _checkpoint(self, parameters: dict[str, Any], reply: Reply) -> None:
        call, session = self._parse(parameters, CheckpointCall)
        key, state = lease_key(session, call.lease), self._machine.state
        old = state.checkpoints.get(state.leases[key].scope, b"") if key in state.leases else b""
        growth = max(checkpoint_size(call.data) - checkpoint_size(old), 0)
        if growth and state.checkpoint_bytes + self._in_flight_bytes + growth > CHECKPOINTS_BYTES_MAX:
            raise TooLarge(
                f"the checkpoints of all scopes have reached their limit of {CHECKPOINTS_BYTES_MAX} bytes",
                next_step='delete those of unused scopes with leader.save(b"")',
            )

        def saved(result: object) -> dict[str, Any]:
            if result is None:
                raise LeaseLost(f"token {call.token} no longer holds its scope")
            return {}

        def ended(body: Any, error: BaseException | None) -> None:
            self._in_flight_bytes -= growth
            reply(body, error)

        self._in_flight_bytes += growth
        change = Checkpoint(self._keeper.incarnation, key, call.token, call.sequence, call.data)
        self._quorum.commit([change], ended, saved)

    def _wait(self, parameters: dict[str, Any], reply: Reply) -> None:
        _, session = self._parse(parameters, SessionCall)
        keeper = self._keeper
        keeper.sessions.wake(session, Busy("replaced by a later call"))  # An abandoned poll would swallow the news.

        def news() -> dict[str, Any]:
            return {"leases": [lease_number(key) for key in keeper.news.pop(session, ())]}

        if session in keeper.news:
            reply(news(), None)
        else:
            keeper.sessions.add(session, reply, news, WAIT_S)
