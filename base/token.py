"""The fencing token: which generation of leadership is acting (docs/guarantees.md)."""

from typing import NamedTuple

FIRST_INCARNATION = 1
"""The incarnation of a cluster that has never been restored or recovered by force."""


class FencingToken(NamedTuple):
    """The ``(incarnation, term)`` of the leader that executes a command. Tokens are compared in that order.

    The term is the executing leader's, not the log entry's. Otherwise a new leader's fence would reject its own replay
    of older entries. Every restore raises the incarnation, because terms are unique only within one incarnation.
    """

    incarnation: int
    term: int

    def __str__(self) -> str:
        return f"{self.incarnation}.{self.term}"


def token_json(token: FencingToken | None) -> dict[str, str] | None:
    """A token as JSON. The 64-bit numbers are decimal strings, because many JSON parsers would round them."""
    return None if token is None else {"incarnation": str(token.incarnation), "term": str(token.term)}
