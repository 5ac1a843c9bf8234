"""The routes for scopes. No node keeps a session for a holder, so each request may go to any node."""

import hashlib
import math
import secrets
from typing import Annotated, Any, Literal

from msgspec import Meta, Struct

from ...api import scopes as api
from ...api.leases import GrantLeases, RenewLeases, Reports, RevokeLeases
from ...api.method import QueryReply
from ...base.errors import Busy, LeaseLost, ScopeHeld
from ...leases.state.protocol import NAME_BYTES_MAX, TTL_MAX_S, TTL_MIN_S, LeaseStatus
from .commands import ReadQuery
from .routes import ApiRequest, Input, Json, Route


class ScopeList(QueryReply):
    scopes: list[api.Scope]
    next_cursor: str | None
    held: int
    waiters: int


class ScopeQuery(ReadQuery, frozen=True):
    prefix: str | None = None
    limit: api.PageSize = api.PAGE
    cursor: str | None = None


class Resign(Input, frozen=True):
    """With `token`, only that grant resigns."""

    token: str | None = None


class Acquire(Input, frozen=True):
    ttl_s: Annotated[float, Meta(ge=TTL_MIN_S, le=TTL_MAX_S)] = 10.0
    holder: Annotated[str, Meta(min_length=1, max_length=NAME_BYTES_MAX, description="A label.")] = "http"
    queue: Annotated[bool, Meta(description="Wait in line if the scope is held.")] = False


class LeaseSecret(Input, frozen=True):
    lease: Annotated[str, Meta(pattern="^[0-9a-f]{32}$")]


class Lease(Struct):
    """`lease` is the secret for renewal and release. `token` is the fencing token, while the scope is held."""

    scope: str
    lease: str
    state: Literal["held", "waiting", "released"]
    token: str | None


async def list_scopes(call: ApiRequest) -> Any:
    """List scopes."""
    page = await call.ask(api.ListScopes, after=call.query.cursor)
    return ScopeList(page.scopes, page.next, page.held, page.waiters, read=page.read)


async def acquire_scope(call: ApiRequest) -> Json:
    """Acquire a scope.

    200 with a token, 202 if queued, or 409 SCOPE_HELD. The lease lasts `ttl_s` from when you sent the request.
    """
    given = {**await call.parameters(), "lease": secrets.token_hex(16)}
    wanted = (0, given["scope"], math.ceil(given["ttl_s"] * 1000), given["holder"], given["queue"])
    standing, token = _reported(await call.session.ask(GrantLeases(_session(given), [wanted])))
    if standing == LeaseStatus.FULL:
        raise Busy(token)
    if standing == LeaseStatus.GONE:
        raise ScopeHeld(f"scope {given['scope']!r} is held", next_step='retry, or wait in line with "queue": true')
    return _lease(given, standing, token)


async def renew_scope(call: ApiRequest) -> Json:
    """Renew a lease, whether it holds the scope or is queued.

    200 with the token, 202 while queued, or 409 LEASE_LOST: stop working, then release it.
    """
    given = await call.parameters()
    # The leader reports a lease only if its token differs from the token sent. Sending "?" forces a report.
    return _lease(given, *_reported(await call.session.ask(RenewLeases(_session(given), [(0, "?")]))))


async def release_scope(call: ApiRequest) -> Lease:
    """Release a scope, or leave its queue. Safe to repeat."""
    given = await call.parameters()
    await call.session.ask(RevokeLeases(_session(given), [0]))
    return Lease(given["scope"], given["lease"], "released", None)


def _session(given: dict[str, Any]) -> bytes:
    """Derive a lease session from the secret and the scope. Each HTTP lease is number 0 in a session of its own."""
    return hashlib.sha256((given["lease"] + given["scope"]).encode()).digest()


def _reported(reply: Reports) -> tuple[str, str]:
    return next(((standing, token) for _, standing, token, _ in reply.leases), (LeaseStatus.GONE, ""))


def _lease(given: dict[str, Any], standing: str, token: str) -> Json:
    if standing not in (LeaseStatus.HELD, LeaseStatus.WAITING):
        why = "was asked to resign" if standing == LeaseStatus.RESIGNED else "has expired or was released"
        raise LeaseLost(f"the lease on {given['scope']!r} {why}", next_step="stop working, release it, acquire again")
    lease = Lease(given["scope"], given["lease"], "held" if token else "waiting", token or None)
    return Json(lease, 200 if token else 202)


ROUTES = (
    Route("GET", "/v1/scopes", list_scopes, ScopeList, ScopeQuery),
    Route("POST", "/v1/scopes/{scope}/acquire", acquire_scope, Lease, body=Acquire, statuses=(200, 202)),
    Route("POST", "/v1/scopes/{scope}/renew", renew_scope, Lease, body=LeaseSecret, statuses=(200, 202)),
    Route("POST", "/v1/scopes/{scope}/release", release_scope, Lease, body=LeaseSecret),
    Route.of("POST", "/v1/scopes/{scope}/resign", api.ResignScope, body=Resign),
    Route.of("GET", "/v1/scopes/{scope}", api.GetScope, query=ReadQuery),
)
