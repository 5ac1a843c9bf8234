"""The formula of every exponential backoff. A caller that wants jitter draws a random pause below its result."""

from __future__ import annotations

from typing import TypeVar

Duration = TypeVar("Duration", int, float)

DOUBLINGS_MAX = 40
"""This many doublings turn a millisecond into 34 years. The limit keeps the numbers small in a long outage."""


def backoff(first: Duration, longest: Duration, doublings: int) -> Duration:
    """The pause ``first`` after it has been doubled ``doublings`` times, but at most ``longest``."""
    return min(first * (1 << min(doublings, DOUBLINGS_MAX)), longest)
