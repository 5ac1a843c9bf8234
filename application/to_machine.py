"""An ``on_end`` that makes a proposal for the state machine from each ending."""

import inspect
from collections.abc import Callable
from functools import cache
from types import NoneType
from typing import Any, get_args, get_type_hints

from ..base.errors import CommandInvalid, ConfigurationError
from ..base.signatures import signature_of
from ..base.values import typed_decoder
from .ending import Ending

ToMachine = Callable[[Ending[Any, Any]], object]


def from_payload(name: str, make: ToMachine, payload: Any, result: Any) -> Callable[[bytes], object]:
    """A function from a follow-up's payload to the machine's command. The ending has the types of the effect."""
    try:
        [parameter] = signature_of(make).bind(None).arguments
    except TypeError, ValueError:
        parameter = ""
    if not parameter or inspect.iscoroutinefunction(make):
        raise ConfigurationError(
            f"effect {name!r}: on_end must be an effect, or make a proposal for the state machine",
            next_step="for a proposal, pass a class or a plain function that takes an Ending as its only argument",
        )
    decoder = cache(lambda: typed_decoder(Ending[payload, result]))

    def command(data: bytes) -> object:
        ending = decoder().decode(data)
        # An ``apply`` that does not expect None would raise, and one large proposal could then stop every node.
        if "request" in ending.omitted and not _expects_no_request(make, parameter):
            raise CommandInvalid("the ending has no request; to get it, annotate it as Ending[Request | None, Result]")
        return make(ending)

    return command


def _expects_no_request(make: ToMachine, parameter: str) -> bool:
    types = get_args(get_type_hints(make).get(parameter))
    return bool(types) and NoneType in get_args(types[0])
