"""Routes admin calls to their handlers."""

import inspect
from collections.abc import Callable, Iterable
from functools import cache, partial
from typing import Any

from msgspec.structs import replace

from ..base.errors import Busy, NotFound, WrongState
from ..base.replies import Reply
from ..outbox.requests import Connection
from ..outbox.status import Cause
from ..raft.node.budget import WorkQueue
from ..raft.node.calls import request_failure
from ..raft.node.reads import LocalReads
from ..raft.reports import Consistency
from .method import Query, Request, to_wire


class CallRouter:
    """Replies once to each call, and labels query results with their consistency and age."""

    def __init__(
        self,
        reads: LocalReads,
        owners: Iterable[Any],
        queries: WorkQueue,
        halt: Callable[[], Cause | None],
        hold: Callable[[], Cause | None] = lambda: None,
    ) -> None:
        """The handlers are the methods of ``owners`` that are decorated with ``serves``.

        On the leader, ``halt`` returns why the cluster has halted, and ``hold`` why it is held. Otherwise both return
        None.
        """
        self._halt = halt
        self._hold = hold
        self._reads = reads
        self._queries = queries
        self.handlers: dict[str, tuple[type[Request[Any]], Callable[..., Any]]] = {
            request.method.name: (request, getattr(owner, name))
            for owner in owners
            for name, request in _served_by(owner.__class__)
        }

    def request_type(self, method: str) -> type[Request[Any]]:
        if method not in self.handlers:
            raise NotFound(f"no method {method!r} in this version")
        return self.handlers[method][0]

    def call(self, connection: Connection, request_id: int, method: str, parameters: dict[str, Any]) -> None:
        try:
            request = self.request_type(method).parse(parameters)
        except Exception as error:
            connection.reply_error(request_id, request_failure(method, error))
        else:
            self.serve(connection, request_id, request)

    def serve(self, connection: Connection, request_id: int, request: Request[Any]) -> None:
        method, answered = request.method, False
        handler = self.handlers[method.name][1]

        def reply(body: Any, error: BaseException | None) -> None:
            nonlocal answered
            if answered:
                return
            answered = True
            try:
                body = to_wire(body)
            except Exception as failure:  # The reply may contain a value from a custom resource that cannot be encoded.
                error = failure
            if error is None:
                connection.reply(request_id, body)
            else:
                connection.reply_error(request_id, request_failure(method.name, error))

        try:
            if not request.rule().while_halted and (halt := self._halt()):
                raise Busy(f"the cluster has halted: {halt.message}", next_step="fencepost status")
            if not method.while_held and (hold := self._hold()):
                # A lease call gets ``Busy``, so that its client keeps retrying. An operator must release the cluster
                # first, and so gets ``WrongState``.
                raise (Busy if method.by_scope else WrongState)(hold.message, next_step=hold.remedy)
            if isinstance(request, Query) and (consistency := request.consistency or method.consistency):
                request.consistency = consistency
                self._query(lambda: replace(handler(request), read=self._reads.label(consistency)), reply, consistency)
            else:
                handler(request, reply)
        except Exception as error:
            reply(None, error)

    def _query(self, query: Callable[[], Any], reply: Reply[Any], consistency: Consistency) -> None:
        """Run a query once its read is confirmed.

        One round of heartbeats can confirm thousands of queries at once, so queries are queued to avoid blocking the
        loop. A delayed query is still correct, since the state only gets newer.
        """

        def confirmed(_: None, error: BaseException | None) -> None:
            if error is not None:
                reply(None, error)
            elif not self._queries.offer(partial(self._reads.read, query, reply, Consistency.STALE)):
                reply(None, Busy("too many queries wait for this node", next_step="retry"))

        self._reads.read(lambda: None, confirmed, consistency)


@cache
def _served_by(owner: type) -> list[tuple[str, type[Request[Any]]]]:
    return [(name, request) for name, each in inspect.getmembers(owner) for request in getattr(each, "serves", ())]
