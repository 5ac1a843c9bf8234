"""The errors that every kind of resource raises."""

import importlib
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from ...base.errors import ConfigurationError, FencepostError, Outcome, ResourceUnavailable
from ...outbox.capabilities import EffectUnusable, Occupied


class OtherServer(ResourceUnavailable):
    """A ledger's transaction is on another server than the one that its leader has checked."""


def unavailable(resource: str, why: str, next_step: str = "", outcome: Outcome = Outcome.RETRY) -> ResourceUnavailable:
    """Build the error for a resource outage. The default ``outcome`` promises that nothing was applied."""
    return ResourceUnavailable(f"resource {resource!r}: {why}", next_step=next_step, outcome=outcome)


def unsafe_target(resource: str, place: object, shortfall: str, remedy: str) -> ResourceUnavailable:
    """The error for a target that could lose or repeat commands, although its kind is ``fenced``."""
    step = f"{remedy}; or, if applied commands may be lost, set allow_keyed = true"
    return unavailable(resource, f"{place} is not safe to use: {shortfall}", step)


def check_server(resource: str, found: str, wanted: str) -> None:
    """Raise :class:`OtherServer` unless ``wanted`` is empty or was found."""
    if wanted and found != wanted:
        why = f"its database answers from server {found}, but server {wanted} was checked"
        raise other_server(f"resource {resource!r}: {why}")


def other_server(message: str, outcome: Outcome = Outcome.RETRY) -> OtherServer:
    step = "none needed after a failover or a restart; if this lasts, let every connection lead to the same primary"
    return OtherServer(message, next_step=step, outcome=outcome)


@contextmanager
def as_outage() -> Iterator[None]:
    """Report each error of a call that only reads as :class:`ResourceUnavailable`, such as a missing database."""
    try:
        yield
    except Occupied:
        raise
    except FencepostError as error:
        raise ResourceUnavailable(error.message, next_step=error.next_step, outcome=Outcome.RETRY) from error


def misconfigured(resource: str, why: str, next_step: str = "") -> ConfigurationError:
    return ConfigurationError(f"resource {resource!r}: {why}", next_step=next_step)


def unusable(resource: str, effect: str, subject: str, why: object, *tried: str) -> EffectUnusable:
    """The error for an effect that can never work. ``subject`` is a phrase such as "SQL is" or "steps are"."""
    return EffectUnusable(
        f"resource {resource!r}, effect {effect!r}: the {subject} not usable: {why}",
        tried=tried,
        next_step=f"correct {subject.split()[0].lower()} under [resources.{resource}.effects.{effect}]",
    )


def reason_of(error: ConfigurationError, resource: str, effect: str) -> str:
    """The message of an error about an effect, without the prefix that names the resource and the effect."""
    return error.message.removeprefix(f"resource {resource!r}, effect {effect!r}: ")


def library(resource: str, kind: str, module: str) -> Any:
    """Import an optional dependency. Raises :class:`ConfigurationError`."""
    try:
        return importlib.import_module(module)
    except ImportError as error:
        raise ConfigurationError(
            f"resource {resource!r} is of kind {kind}, and {module} is not installed", next_step=f"pip install {module}"
        ) from error
