"""Scopes, as operators and observers see them."""

from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType

from ..base.principal import READ
from ..base.replies import Int64
from ..raft.reports import Consistency, Read
from .method import Query, QueryReply, Timed, change, method

PAGE = 100
PAGE_MAX = 1000
PageSize = Annotated[int, Meta(ge=1, le=PAGE_MAX)]


class Scope(Struct):
    """A scope and its holder. `state` is free, held or resigning."""

    scope: str
    state: str
    holder: str | None
    token: str | None
    ttl_s: float | None
    since_ns: Int64 | None
    expires_in_s: float | None
    waiters: int
    checkpoint_bytes: int


class ScopeDetail(Scope):
    queue: list[str]
    read: Read | UnsetType = UNSET


class ScopePage(QueryReply):
    """One page of scopes. The next page starts after the scope named in `next`, which is null on the last page."""

    scopes: list[Scope]
    next: str | None
    held: int
    waiters: int


@method("scope.list", READ, Consistency.LINEARIZABLE)
class ListScopes(Query[ScopePage]):
    """List scopes by name."""

    prefix: str = ""
    after: str = ""
    limit: PageSize = PAGE


@method("scope.get", READ, Consistency.LINEARIZABLE, by_scope=True)
class GetScope(Query[ScopeDetail]):
    """Show a scope and its queue."""

    scope: str

    def scopes(self, leases: object) -> list[str]:
        return [self.scope]


@method("scope.watch", READ, by_scope=True)
class WatchScope(Timed[Scope]):
    """Reply once the scope's token differs from `token`, or at the timeout."""

    scope: str
    token: str = ""

    def scopes(self, leases: object) -> list[str]:
        return [self.scope]


class Resigned(Struct):
    scope: str
    holder: str
    token: str


@change("scope.resign", idempotent=False)
class ResignScope(Timed[Resigned]):
    """Stop renewing the lease of a scope's holder. If `token` is given, it must be that holder's token."""

    scope: str
    token: str = ""
