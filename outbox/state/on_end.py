"""The ``on_end`` setting of an effect, and the form of a follow-up's id (docs/lifecycle.md)."""

from collections.abc import Mapping
from typing import NamedTuple

from ...base.levels import FAILED_FOLLOW_UPS_LEVEL

ENDINGS = ("succeeded", "failed", "dead", "cancelled", "in-doubt")
"""The states that can have a follow-up."""
FOLLOW_UP_PREFIX = "on-end-"
MACHINE = "state-machine"
"""The name of the resource that passes follow-ups and timers to the application's state machine."""
TIMER_PREFIX = "timer:"
"""How the name of a timer's effect begins."""


class OnEnd(NamedTuple):
    """The effect that receives a follow-up command whenever a command of another effect ends in one of ``states``."""

    resource: str
    effect: str
    states: tuple[str, ...] = ENDINGS


class OnEndInLane(NamedTuple):
    """An :class:`OnEnd` with ``on_end_in_lane``: the follow-ups of the commands of one lane share a lane too.

    It is a type of its own because ``OnEnd`` is public, stored and hashed as a tuple of three.
    """

    resource: str
    effect: str
    states: tuple[str, ...] = ENDINGS
    in_lane: bool = True


AnyOnEnd = OnEnd | OnEndInLane

OnEndByEffect = Mapping[tuple[str, str], AnyOnEnd]
"""The ``on_end`` settings, keyed by the resource and effect of the original command."""


def rows_of[Kind: (OnEnd, OnEndInLane)](settings: OnEndByEffect, kind: type[Kind]) -> list[tuple[str, str, Kind]]:
    """The settings of one kind, as entries and snapshots store them."""
    return [(resource, effect, each) for (resource, effect), each in sorted(settings.items()) if isinstance(each, kind)]


def by_effect(*rows: tuple[str, str, AnyOnEnd]) -> dict[tuple[str, str], AnyOnEnd]:
    return {(resource, effect): on_end for resource, effect, on_end in rows}


def is_timer(resource: str, effect: str) -> bool:
    """Whether a command's only effect is an entry of the machine, which a restore takes back together with it."""
    return resource == MACHINE and effect.startswith(TIMER_PREFIX)


def is_follow_up_id(operation_id: str) -> bool:
    """Whether the id is the follow-up prefix followed by 32 hexadecimal digits. Clients may not use such ids."""
    digits = operation_id[len(FOLLOW_UP_PREFIX) :]
    return operation_id.startswith(FOLLOW_UP_PREFIX) and len(digits) == 32 and not digits.strip("0123456789abcdef")


def has_no_caller(operation_id: str, level: int) -> bool:
    """Whether the command is a follow-up that, if it fails, stays until an operator has dealt with it."""
    return level >= FAILED_FOLLOW_UPS_LEVEL and is_follow_up_id(operation_id)
