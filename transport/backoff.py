"""Bounded exponential backoff. Jitter keeps nodes that disconnected together from retrying in step."""

import random

from ..base.backoff import backoff
from ..raft.ports import Randomness


class SystemRandomness:
    """The production implementation of :class:`Randomness`."""

    def __init__(self, seed: int | None = None) -> None:
        # Randomness is needed only for jitter, and on every message, so a fast generator is used.
        self._random = random.Random(seed)

    def between(self, low: int, high: int) -> int:
        return self._random.randint(low, high)


class Backoff:
    """Random delays between ``first_s`` and a ceiling. The ceiling doubles with each delay, up to ``most_s``."""

    def __init__(self, randomness: Randomness, *, first_s: float = 0.05, most_s: float = 1.0) -> None:
        self._randomness = randomness
        self._first_s = first_s
        self._most_s = most_s
        self._delays = 0

    def next_s(self) -> float:
        self._delays += 1
        ceiling_s = backoff(self._first_s, self._most_s, self._delays)
        return jittered_s(self._randomness, self._first_s, max(ceiling_s, self._first_s))

    def reset(self) -> None:
        self._delays = 0


def jittered_s(randomness: Randomness, low_s: float, high_s: float) -> float:
    """A random number of seconds between ``low_s`` and ``high_s``, with microsecond resolution."""
    return randomness.between(int(low_s * 1e6), int(high_s * 1e6)) / 1e6
