"""The ``scope.*`` calls, for operators and observers."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from itertools import chain, islice
from typing import Any

from ...coordination.codec import Resign
from ...coordination.protocol import checked_name
from ...core.errors import CommandInvalid, WrongState
from ..admin.calls import AdminCall, Query, Reply, contained, timeout_of
from .keeper import LeaseKeeper
from .quorum import Quorum

PAGE = 100
PAGE_MAX = 1000


class ScopeCalls:
    def __init__(self, keeper: LeaseKeeper, quorum: Quorum) -> None:
        self._keeper = keeper
        self._machine = keeper.machine
        self._quorum = quorum

    def queries(self) -> dict[str, Query]:
        return {"scope.list": self._list, "scope.get": self._get}

    def methods(self) -> dict[str, AdminCall]:
        return {"scope.watch": self._watch, "scope.resign": self._resign}

    def _describe(self, scope: str) -> dict[str, Any]:
        state = self._machine.state
        lease = state.holders.get(scope)
        return {
            "scope": scope,
            "state": "free" if lease is None else "resigning" if self._keeper.resigning(lease) else "held",
            "holder": lease and lease.holder,
            "token": lease and lease.token,
            "ttl_s": lease and lease.ttl_ms / 1000,
            "since_ns": lease and lease.since_ns,
            "expires_in_s": lease and self._keeper.expires_in_s(lease),
            "waiters": len(state.queues.get(scope, ())),
            "checkpoint_bytes": len(state.checkpoints.get(scope, b"")),
        }

    def _list(self, parameters: dict[str, Any]) -> dict[str, Any]:
        state = self._machine.state
        prefix, after = _string(parameters, "prefix"), _string(parameters, "after")
        limit = PAGE if parameters.get("limit") is None else int(parameters["limit"])
        if not 0 < limit <= PAGE_MAX:
            raise CommandInvalid(f"limit must be between 1 and {PAGE_MAX}, not {limit}")
        known = chain(state.holders, (name for name in state.checkpoints if name not in state.holders))
        names = heapq.nsmallest(limit + 1, (name for name in known if name > after and name.startswith(prefix)))
        return {
            "scopes": [self._describe(name) for name in names[:limit]],
            "next": names[limit - 1] if len(names) > limit else None,
            "held": len(state.holders),
            "waiters": state.waiters,
        }

    def _get(self, parameters: dict[str, Any]) -> dict[str, Any]:
        scope, state = checked_name("scope", parameters.get("scope")), self._machine.state
        queue = [state.leases[key].holder for key in islice(state.queues.get(scope, ()), PAGE)]
        return {**self._describe(scope), "queue": queue}

    def _watch(self, parameters: dict[str, Any], reply: Reply) -> None:
        scope, seen = checked_name("scope", parameters.get("scope")), _string(parameters, "token")
        timeout_s = timeout_of(parameters)

        def watch() -> None:
            current = self._describe(scope)
            if (current["token"] or "") != seen:
                reply(current, None)
            else:
                self._keeper.watchers.add(scope, reply, lambda: self._describe(scope), timeout_s)

        self._when_confirmed(reply, watch)

    def _resign(self, parameters: dict[str, Any], reply: Reply) -> None:
        scope, token = checked_name("scope", parameters.get("scope")), _string(parameters, "token")

        def resign() -> None:
            lease = self._machine.state.holders.get(scope)
            if lease is None or token not in ("", lease.token):
                found = "has no holder" if lease is None else f"is held with token {lease.token}, not {token}"
                raise WrongState(f"scope {scope!r} {found}", next_step="fencepost scope list")
            body = {"scope": scope, "holder": lease.holder, "token": lease.token}
            self._quorum.commit([Resign(self._keeper.incarnation, lease.key, lease.token)], reply, lambda _: body)

        self._when_confirmed(reply, resign)

    def _when_confirmed(self, reply: Reply, step: Callable[[], None]) -> None:
        """A deposed leader must not answer from its outdated state."""
        self._quorum.confirm(lambda _, error: reply(None, error) if error else None, contained(reply, step))


def _string(parameters: dict[str, Any], name: str) -> str:
    value = parameters.get(name)
    if not isinstance(value, str | None):
        raise CommandInvalid(f"{name} must be a string, not {type(value).__name__}")
    return value or ""
