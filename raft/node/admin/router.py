"""Routes admin calls to their handlers by method name."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ...core.errors import CommandInvalid, NotFound
from ...ports import Connection
from ..reads import Consistency, LocalReads, consistency_of
from .calls import AdminCall, Query, request_failure

CONFIRMED = frozenset({"command.get", "command.list", "member.list", "token.list", "scope.list", "scope.get"})
"""Queries that are linearizable by default. The others default to the local state."""


class CallRouter:
    """Replies once to each call, and labels query results with their consistency and age."""

    def __init__(self, reads: LocalReads, queries: Mapping[str, Query], slow_queries: Mapping[str, AdminCall]) -> None:
        self.queries = dict(queries)
        self.slow_queries = dict(slow_queries)
        self._reads = reads

    def call(self, connection: Connection, request_id: int, method: str, parameters: dict[str, Any]) -> None:
        slow = self.slow_queries.get(method)
        answered = begun = False

        def reply(body: Any, error: BaseException | None) -> None:
            nonlocal answered
            if answered:
                return
            answered = True
            if error is None:
                connection.reply(request_id, body)
            elif isinstance(error, TypeError | ValueError | OverflowError) and not begun:
                connection.reply_error(request_id, CommandInvalid(f"parameters of {method}: {error}"))
            else:
                connection.reply_error(request_id, request_failure(method, error))

        try:
            if slow is not None:
                slow(parameters, reply)
                begun = True  # It may take effect from here on, so a later exception is no refusal.
            else:
                self._ask(method, parameters, reply)
        except Exception as error:
            reply(None, error)

    def _ask(self, method: str, parameters: dict[str, Any], reply: Any) -> None:
        query = self.queries.get(method)
        if query is None:
            raise NotFound(f"no method {method!r} in this version")
        default = Consistency.LINEARIZABLE if method in CONFIRMED else Consistency.STALE
        consistency = consistency_of(parameters.get("consistency"), default)
        asked = {**parameters, "consistency": consistency.value}

        def answer() -> Any:
            body = query(asked)
            if isinstance(body, dict):
                body = {**body, "read": self._reads.label(consistency)}
            return body

        self._reads.read(answer, reply, consistency)
