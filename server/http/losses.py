"""The route for what a database has lost by going back in time."""

from typing import Annotated, Any, Literal

from msgspec import Meta

from ...api.losses import LISTED_MAX, ListLosses, LostCommand
from ...api.method import QueryReply
from .commands import Cursor, ReadQuery
from .routes import ApiRequest, Route


class LossList(QueryReply):
    """A page may be short or empty. The list ends when `next_cursor` is null."""

    commands: list[LostCommand]
    next_cursor: str | None


class LossQuery(ReadQuery, frozen=True):
    name: Annotated[str, Meta(description="Only what this source or resource has lost.")] = ""
    lost: Literal["", "row", "cancellation", "effect"] = ""
    accepted: Annotated[bool, Meta(description="Also list the losses that were accepted.")] = False
    details: Annotated[bool, Meta(description="Add each command's payload, result and times.")] = False
    limit: Annotated[int, Meta(ge=1, le=LISTED_MAX)] = 100
    cursor: Cursor | None = None


async def list_losses(call: ApiRequest) -> Any:
    """List the commands whose rows, cancellations or effects a database has lost."""
    page = await call.ask(ListLosses, after=call.query.cursor)
    return LossList(page.commands, str(page.next_after) if page.next_after else None, read=page.read)


ROUTES = (Route("GET", "/v1/losses", list_losses, LossList, LossQuery),)
