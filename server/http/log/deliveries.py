"""The routes for a log's deliveries."""

import secrets

from ....api import deliveries as api
from ..routes import ApiRequest, Input, Route
from .pages import Ordinal
from .problems import of_log


class Rebuild(Input, frozen=True):
    start: Ordinal = 1


class Skip(Input, frozen=True):
    offset: Ordinal


@of_log
async def rebuild_delivery(call: ApiRequest) -> api.DeliveryChanged:
    """Deliver the records from offset `start` on again, under new ids. The delivery's resource must be paused."""
    return await call.ask(api.RebuildDelivery, round=secrets.randbits(48) + 1)


ROUTES = (
    Route("POST", "/v1/deliveries/{name}/rebuild", rebuild_delivery, api.DeliveryChanged, body=Rebuild),
    Route.of("POST", "/v1/deliveries/{name}/skip", api.SkipRecord, body=Skip),
    Route.of("POST", "/v1/deliveries/{name}/confirm", api.ConfirmDelivery),
    Route.of("POST", "/v1/deliveries/{name}/delete", api.DeleteDelivery),
)
