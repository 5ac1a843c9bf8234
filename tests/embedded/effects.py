"""Effects on an outbox of their own."""

from typing import Any

from fencepost import Outbox

ENDED = {"command_id": "a", "resource": "shop", "effect": "charge", "state": "succeeded"}


def effect(function, resource="shop", **options):
    outbox = Outbox()
    outbox.handlers(resource, guarantee="keyed")
    return outbox.effect(resource=resource, **options)(function)


def taking(payload, result=Any, **options):
    """An effect with these annotations that returns its payload."""

    def echo(context, value):
        return value

    echo.__annotations__ = {"value": payload, "return": result}
    return effect(echo, **options)


def call(made, payload, *more):
    """Call an effect's function with a payload of JSON values, converted as it is for a command."""
    return made(None, made._typed(payload), *more)
