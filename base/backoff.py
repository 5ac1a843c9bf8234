"""The formula of every exponential backoff. A caller that wants jitter draws a random pause below its result."""

DOUBLINGS_MAX = 40
"""This many doublings turn a millisecond into 34 years. The limit keeps the numbers small in a long outage."""


def backoff[Duration: (int, float)](first: Duration, longest: Duration, doublings: int) -> Duration:
    """The pause ``first`` after it has been doubled ``doublings`` times, but at most ``longest``."""
    return min(first * (1 << min(doublings, DOUBLINGS_MAX)), longest)
