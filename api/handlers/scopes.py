"""The ``scope.*`` calls, for operators and observers."""

import heapq
from collections.abc import Callable
from itertools import chain, islice
from typing import Any

from msgspec.structs import asdict

from ...base.errors import WrongState
from ...base.replies import Reply
from ...leases.service.keeper import LeaseKeeper
from ...leases.service.quorum import Quorum
from ...leases.state.codec import Resign
from ...leases.state.protocol import checked_name
from ...raft.node.calls import contained
from ..method import serves
from ..scopes import PAGE, GetScope, ListScopes, Resigned, ResignScope, Scope, ScopeDetail, ScopePage, WatchScope


class ScopeCalls:
    def __init__(self, keeper: LeaseKeeper, quorum: Quorum) -> None:
        self._keeper = keeper
        self._machine = keeper.machine
        self._quorum = quorum

    def _describe(self, scope: str) -> Scope:
        state = self._machine.state
        waiters, size = len(state.queues.get(scope, ())), len(state.checkpoints.get(scope, b""))
        if (lease := state.holders.get(scope)) is None:
            return Scope(scope, "free", None, None, None, None, None, waiters, size)
        held, left_s = "resigning" if self._keeper.resigning(lease) else "held", self._keeper.expires_in_s(lease)
        return Scope(scope, held, lease.holder, lease.token, lease.ttl_ms / 1000, lease.since_ns, left_s, waiters, size)

    @serves(ListScopes)
    def _list(self, request: ListScopes) -> ScopePage:
        state, prefix, after, limit = self._machine.state, request.prefix, request.after, request.limit
        known = chain(state.holders, (name for name in state.checkpoints if name not in state.holders))
        names = heapq.nsmallest(limit + 1, (name for name in known if name > after and name.startswith(prefix)))
        following = names[limit - 1] if len(names) > limit else None
        return ScopePage([self._describe(name) for name in names[:limit]], following, len(state.holders), state.waiters)

    @serves(GetScope)
    def _get(self, request: GetScope) -> ScopeDetail:
        scope, state = checked_name("scope", request.scope), self._machine.state
        queue = [state.leases[key].holder for key in islice(state.queues.get(scope, ()), PAGE)]
        return ScopeDetail(**asdict(self._describe(scope)), queue=queue)

    @serves(WatchScope)
    def _watch(self, request: WatchScope, reply: Reply[Scope]) -> None:
        scope = checked_name("scope", request.scope)

        def watch() -> None:
            current = self._describe(scope)
            if (current.token or "") != request.token:
                reply(current, None)
            else:
                self._keeper.watchers.add(scope, reply, lambda: self._describe(scope), request.limit_s)

        self._when_confirmed(reply, watch)

    @serves(ResignScope)
    def _resign(self, request: ResignScope, reply: Reply[Resigned]) -> None:
        scope, token = checked_name("scope", request.scope), request.token

        def resign() -> None:
            lease = self._machine.state.holders.get(scope)
            if lease is None or token not in ("", lease.token):
                found = "has no holder" if lease is None else f"is held with token {lease.token}, not {token}"
                raise WrongState(f"scope {scope!r} {found}", next_step="fencepost scope list")
            body = Resigned(scope, lease.holder, lease.token)
            self._quorum.commit([Resign(self._keeper.incarnation, lease.key, lease.token)], reply, lambda _: body)

        self._when_confirmed(reply, resign)

    def _when_confirmed(self, reply: Reply[Any], step: Callable[[], None]) -> None:
        """Run ``step`` once a majority has confirmed this leader, so that a deposed leader cannot answer from old
        state."""
        self._quorum.confirm(lambda _, error: reply(None, error) if error else None, contained(reply, step))
