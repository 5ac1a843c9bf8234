"""The settings of a delivery, which turns each record of a ``Log`` into a command (docs/deliveries.md)."""

from dataclasses import dataclass

from ...base.settings import TEXT, choice, setting


@dataclass(frozen=True, slots=True, kw_only=True)
class DeliverySettings:
    resource: str = setting("resource", TEXT, "the resource that gets a command for each record")
    effect: str = setting("effect", TEXT, "the effect of that resource")
    prefix: str = setting("prefix", TEXT, "deliver only the streams whose names begin with this", default="")
    start: str = setting(
        "start",
        choice("first", "next"),
        "where a new delivery begins: at the first record that is left, or at the next to be appended",
        default="first",
    )
    format: str = setting(
        "format", choice("json", "base64"), "the payload's `data`: the record as JSON, or its bytes", default="json"
    )
