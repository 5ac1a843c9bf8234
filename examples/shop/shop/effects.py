"""Everything that the shop asks of fencepost. The same module runs in the web server, and in a cluster's workers."""

import json
from dataclasses import asdict, dataclass
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from django.db import connection

from fencepost import EffectContext, Ending, Outbox, Permanent

from .models import Order

PROVIDER = "http://127.0.0.1:7402"

outbox = Outbox()
outbox.source("shop", url_env="DATABASE_URL")
outbox.database("db", connect=lambda: connection)
outbox.handlers("payments", guarantee="keyed")


@dataclass
class Charge:
    order: int
    cents: int
    card: str


@outbox.effect(resource="db")
def settle(context: EffectContext, ending: Ending[Charge, str], db: object) -> None:
    order = Order.objects.get(pk=ending.request.order)
    order.state, order.payment = ending.state, ending.result
    order.save()
    if ending.state == "succeeded":
        order.receipts.get_or_create(text=f"{order.email} paid {order.cents / 100:.2f} for order {order.pk}")


@outbox.effect(resource="payments", on_end=settle)
def charge(context: EffectContext, wanted: Charge) -> str:
    headers = {"Content-Type": "application/json", "Idempotency-Key": context.operation_id}
    request = Request(f"{PROVIDER}/charges", json.dumps(asdict(wanted)).encode(), headers)
    try:
        with urlopen(request, timeout=20) as response:
            return json.load(response)["id"]
    except HTTPError as error:
        error.close()
        if error.code == 402:
            raise Permanent("the card was declined", final=True) from error
        if "Idempotent-Replayed" in error.headers:
            # The outcome of an earlier attempt is unknown, so the command goes in doubt instead of failing.
            raise Permanent("the provider only repeats its first error") from error
        raise  # The outcome is unknown. The charge is retried with the same key.
