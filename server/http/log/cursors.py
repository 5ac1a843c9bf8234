"""The routes for a log's cursors. ``GET /v1/log`` lists them."""

from typing import Annotated

from msgspec import Meta, Struct

from ....api.method import TIMEOUT_S, Empty
from ....api.records import Name, SaveCursor
from ....base.errors import CommandInvalid, NotFound
from ....base.replies import Int64
from ....client.log.client import _name
from ....client.log.saving import save_cursor as save
from ..routes import ApiRequest, Input, Route
from .pages import Number, Position, PositionText
from .problems import of_log
from .records import log_of


class Handled(Input, frozen=True):
    """Give the `position` of the last record that was handled. With a bare `offset`, a restore can go unnoticed."""

    position: PositionText | None = None
    offset: Number | None = None
    stream: Annotated[Name, Meta(description="The consumer follows only this one, so others are no lag.")] | None = None
    rewind: Annotated[bool, Meta(description="Also move the cursor back.")] = False


class CursorOffset(Struct):
    """The last offset that the cursor's consumer has handled."""

    offset: Int64


@of_log
async def save_cursor(call: ApiRequest) -> CursorOffset:
    """Store how far a consumer has got.

    409 means that the log lacks the record, or that the cursor is from before a restore and is not confirmed yet.
    """
    given = await call.parameters()
    if (given["position"] is None) == (given["offset"] is None):
        raise CommandInvalid('a cursor needs either "position" or "offset"', next_step="send a record's position")
    offset, _, time_ns = Position.parse(given["position"]) if given["position"] else (given["offset"], 0, 0)
    request = SaveCursor(_name("cursor", given["name"]), offset, time_ns, given["rewind"])
    request.stream = _name("stream", given["stream"]) if given["stream"] else ""
    return CursorOffset(await save(call.backend.sender(call.session), request, TIMEOUT_S))


@of_log
async def confirm_cursor(call: ApiRequest) -> CursorOffset:
    """After a restore, let a consumer go on from where the backup has it.

    It may have handled records that are lost, so never call this at each start.
    """
    try:
        return CursorOffset(await log_of(call).confirm_cursor(call.path["name"]))
    except NotFound as error:
        raise NotFound(error.message, next_step="GET /v1/log lists the cursors") from None


@of_log
async def delete_cursor(call: ApiRequest) -> Empty:
    """Delete a cursor, if it exists."""
    await log_of(call).delete_cursor(call.path["name"])
    return Empty()


ROUTES = (
    Route("POST", "/v1/cursors/{name}/save", save_cursor, CursorOffset, body=Handled),
    Route("POST", "/v1/cursors/{name}/confirm", confirm_cursor, CursorOffset),
    Route("POST", "/v1/cursors/{name}/delete", delete_cursor, Empty),
)
