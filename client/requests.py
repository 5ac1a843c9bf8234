"""A pending client request, and the errors it can fail with."""

import asyncio
from collections.abc import Sequence
from typing import Any

from msgspec import Struct

from ..base.errors import (
    Busy,
    ClientError,
    FencepostError,
    LeadershipLost,
    NoEndpoint,
    NoLeader,
    Outcome,
    OutcomeUnknown,
    TransportError,
)
from ..base.values import suggested
from ..outbox.requests import Answer
from ..transport.wire.codec import ErrorBody, error_of
from .endpoints import Endpoints
from .link import ClientLink
from .uncertainty import after_unknown

Lane = tuple[str, str]
"""A resource and one of its lanes."""

LAST_TRY_S = 0.25
"""A request is not retried within this time of its deadline (or within a fifth of its timeout, if that is less)."""


class Request(Struct, eq=False):
    """A submission or a proposal."""

    request_id: int
    wait: int
    data: bytes
    operation_id: str
    """Empty if the cluster cannot deduplicate the request, which must then not be sent twice."""
    proposal: bool
    started_ns: int
    deadline_ns: int
    timeout_s: float
    future: asyncio.Future[Answer]
    link: ClientLink | None = None
    """The link on which the request was sent and may still be answered."""
    sweeps: int = 0
    """The number of periodic link checks since the request was sent."""
    uncertain: bool = False
    """Whether the request may have been executed. Never reset: refusing a retry says nothing about earlier tries."""
    why: str = ""
    tries: int = 0
    last_code: str = ""
    last_detail: str = ""
    lane: Lane | None = None
    """The lane in which the request keeps its place. None once the command is known to be in the log."""
    replayed: bool | None = None
    """Whether the id was known before this request, if a node has shown that. A later answer may be to a repeat."""


def note_commit(request: Request, answer: Answer) -> None:
    """Remember whether the id was known before, from an answer that says that the command is in the log.

    If an earlier try may have been executed, the answer ``replayed`` shows nothing: that try may have made the entry.
    """
    if not (answer.replayed and (request.uncertain or request.replayed is not None)):
        request.replayed = answer.replayed


def too_late(request: Request, now_ns: int) -> bool:
    """Whether the deadline is too close for a retry.

    A retry that times out would turn a definite "not executed" into an unknown outcome.
    """
    return not request.uncertain and is_almost_over(request, now_ns)


def is_almost_over(request: Request, now_ns: int) -> bool:
    last_s = min(LAST_TRY_S, request.timeout_s / 5)
    return now_ns > request.deadline_ns - int(last_s * 1_000_000_000)


def closed_error() -> TransportError:
    return TransportError("the client was closed", next_step="open a new one")


def failure_of(request: Request, tried: Sequence[str]) -> OutcomeUnknown:
    """The error for a request that may have been executed."""
    if request.why:
        why = request.why
    elif request.link is not None:
        why = f"{request.link.endpoint.address} received it and has not answered within {request.timeout_s:g} s"
    else:
        why = "no definite answer"
    if request.proposal:
        return OutcomeUnknown(
            f"the proposal may have been committed: {why}",
            tried=tried,
            next_step="retry with the same id"
            if request.operation_id
            else "read the state it would have changed before proposing it again",
        )
    return OutcomeUnknown(
        f"operation {request.operation_id} may have been executed: {why}",
        tried=tried,
        next_step=suggested("command show", request.operation_id),
    )


def refusal_of(request: Request, answer: Answer, address: str) -> FencepostError:
    """Convert a REFUSED answer to the exception class for its code."""
    message = answer.detail or answer.code
    tried = [f"{address}  refused it: {message}"]
    next_step = suggested("command show", request.operation_id) if answer.code == "OPERATION_ID_REUSED" else ""
    refusal = error_of(ErrorBody(answer.code, message, Outcome.REFUSED, tried, next_step))
    return after_unknown(failure_of(request, tried) if request.uncertain else None, refusal)


def expiry_of(request: Request, first: Request, endpoints: Endpoints) -> FencepostError:
    """The error for a request that timed out. ``first`` is the first request of its lane, or the request itself."""
    tried = endpoints.tried()
    if request.uncertain or request.link is not None:
        return failure_of(request, tried)
    within = f"within {request.timeout_s:g} s"
    if not endpoints.any_up:
        return no_endpoint(within, endpoints)
    if first.link is not None:
        return Busy(f"not sent {within}: {first.operation_id} is before it in its lane, and is not committed yet")
    if first.last_code == "BUSY":
        why = f" ({first.last_detail})" if first.last_detail else ""
        return Busy(
            f"the cluster was too busy to accept it {within}{why}, so nothing was committed; safe to retry",
            tried=tried,
            next_step="fencepost explain BUSY" if why else "send fewer requests at once, or allow more time",
        )
    kind: type[ClientError] = LeadershipLost if first.last_code == "LEADERSHIP_LOST" else NoLeader
    return (
        endpoints.overload()
        or endpoints.credentials_refusal()
        or (kind is NoLeader and endpoints.why_no_leader(", so nothing was committed; safe to retry"))
        or kind(
            f"no leader {within}, so nothing was committed; safe to retry",
            tried=tried,
            next_step="fencepost status",
        )
    )


def held_back(request: Request, earlier: Request, error: FencepostError) -> FencepostError:
    """The error for a request that would overtake an ``earlier`` one of its lane, which has failed with ``error``."""
    why = f"{earlier.operation_id} is before it in its lane"
    if request.uncertain or request.link is not None:
        request.why = request.why or f"it was sent, and {why} and ended with {error.code}"
        return failure_of(request, error.tried)
    if error.outcome is Outcome.UNKNOWN:
        return Busy(f"not sent, because {why} and has an unknown outcome", next_step="submit both again, in order")
    return type(error)(f"{error.message} ({why})", tried=error.tried, next_step=error.next_step, outcome=error.outcome)


def closing_of(request: Request, tried: Sequence[str]) -> FencepostError:
    """The error for a request that is pending when the client closes."""
    if request.uncertain or request.link is not None:
        request.why = request.why or "the client was closed before the answer came"
        return failure_of(request, tried)
    return TransportError("the client was closed before it was sent", outcome=Outcome.RETRY, tried=tried)


def no_endpoint(
    how_long: str, endpoints: Endpoints, consequence: str = ", so nothing was committed; safe to retry"
) -> FencepostError:
    return (
        endpoints.overload()
        or endpoints.credentials_refusal()
        or NoEndpoint(
            f"no endpoint could be reached {how_long}{consequence}",
            tried=endpoints.tried(),
            next_step="start a node, or check --endpoints",
        )._after(endpoints.failures())
    )


def last_leader_of(status: dict[str, Any]) -> str:
    """Describe the last leader known to a leaderless node."""
    last = status.get("last_leader")
    if not isinstance(last, dict) or not isinstance(last.get("heard_s_ago"), int | float):
        return "no leader known"
    return f"last leader {last.get('node')} {last['heard_s_ago']:.0f} s ago"
