"""The ``on_end`` setting of an effect, and the form of a follow-up's id (docs/lifecycle.md)."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

ENDINGS = ("succeeded", "failed", "dead", "cancelled", "in-doubt")
"""The states that can have a follow-up."""
FOLLOW_UP_PREFIX = "on-end-"


class OnEnd(NamedTuple):
    """The effect that receives a follow-up command whenever a command of another effect ends in one of ``states``."""

    resource: str
    effect: str
    states: tuple[str, ...] = ENDINGS


OnEndByEffect = Mapping[tuple[str, str], OnEnd]
"""The ``on_end`` settings, keyed by the resource and effect of the original command."""


def is_follow_up_id(operation_id: str) -> bool:
    """Whether the id is the follow-up prefix followed by 32 hexadecimal digits. Clients may not use such ids."""
    digits = operation_id[len(FOLLOW_UP_PREFIX) :]
    return operation_id.startswith(FOLLOW_UP_PREFIX) and len(digits) == 32 and not digits.strip("0123456789abcdef")
