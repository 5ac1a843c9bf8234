"""The routes that act on a selection of commands, with the admin methods that the command line uses for one."""

from typing import Annotated, Any

from msgspec import Meta

from ...api import many as api
from ...api.method import Empty
from ...base.replies import Int64
from .commands import Note
from .routes import ApiRequest, Route

Positive = Annotated[Int64, Meta(ge=1, lt=10**18)]


class Indexes(Note, frozen=True, kw_only=True):
    incarnation: Annotated[Positive, Meta(description="From /v1/cluster, read before the commands were listed.")]
    indexes: Annotated[list[Positive], Meta(min_length=1, max_length=api.RANGES_MAX, description="Log indexes.")]


class Ids(Note, frozen=True, kw_only=True):
    ids: Annotated[list[str], Meta(min_length=1, max_length=api.IDS_MAX)]


async def begin_cancelling(call: ApiRequest) -> Any:
    """Cancel these commands at once: none of them starts after the response, under any leader.

    The cluster finishes the cancellation by itself. To get each command's outcome, send the ids to
    /v1/selection/cancel.
    """
    given = await call.parameters()
    bounds = api.bounds_of(given["indexes"])
    return await call.session.ask(api.BeginCancelling(given["incarnation"], bounds, given["note"]))


ROUTES = (
    Route("POST", "/v1/selection/begin-cancel", begin_cancelling, Empty, body=Indexes),
    Route.of("POST", "/v1/selection/cancel", api.CancelMany, body=Ids),
    Route.of("POST", "/v1/selection/retry", api.RetryMany, body=Ids),
    Route.of("POST", "/v1/selection/redrive", api.RedriveMany, body=Ids),
    Route.of("POST", "/v1/selection/discard", api.DiscardMany, body=Ids),
)
