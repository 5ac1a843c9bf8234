"""The shop's handlers. `fencepost worker shop.effects:outbox` serves them."""

from fencepost import EffectContext, Ending, Outbox

from .models import Order, Receipt

outbox = Outbox()
outbox.handlers("receipts", guarantee="keyed")


@outbox.effect("issue", resource="receipts", payload=Ending)
def issue_receipt(context: EffectContext, settled: Ending) -> None:
    charge = settled.request  # The payload of "settle", which says how the charge ended.
    if charge["state"] == "succeeded":
        order = Order.objects.get(pk=charge["request"]["order"])
        text = f"{order.email} paid {order.cents / 100:.2f} for order {order.pk}"
        # A handler may be called again after a crash. The operation id stays the same.
        Receipt.objects.get_or_create(operation_id=context.operation_id, defaults={"order": order, "text": text})
