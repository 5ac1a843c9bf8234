"""What an operator can do with the deliveries of a `Log`."""

from typing import Annotated

from msgspec import Meta, Struct

from .method import Timed, change
from .records import OFFSET_MAX, Name, Offset

Start = Annotated[int, Meta(ge=1, le=OFFSET_MAX)]


class DeliveryChanged(Struct):
    """The delivery goes on after `offset`. `cancelled` counts the unfinished commands that a rebuild has ended."""

    offset: int
    cancelled: int = 0


class DeliveryRequest(Timed[DeliveryChanged]):
    name: Name


@change("delivery.rebuild", idempotent=True)
class RebuildDelivery(DeliveryRequest, kw_only=True):
    """Deliver the records from offset `start` on again, under new ids. The delivery's resource must be paused.

    `round` is a random number that goes into the ids. A retry sends the same one.
    """

    start: Start
    round: Start


@change("delivery.skip", idempotent=True)
class SkipRecord(DeliveryRequest, kw_only=True):
    """Never deliver the record at `offset`, which must be the one at which the delivery has stopped."""

    offset: Offset


@change("delivery.confirm", idempotent=True)
class ConfirmDelivery(DeliveryRequest):
    """Let a delivery go on that waits after a restore, or because it was once deleted."""


@change("delivery.delete", idempotent=True)
class DeleteDelivery(DeliveryRequest):
    """Forget a delivery that the leader no longer declares, so that its records can be truncated."""
