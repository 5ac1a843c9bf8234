"""The fencing token of a scope's holder."""

from dataclasses import dataclass
from functools import total_ordering


@total_ordering
@dataclass(frozen=True, slots=True)
class ScopeToken:
    """The cluster's incarnation and the log index of a grant, compared in that order.

    Each acquisition has a new token, which renewals do not change. Ordering it against a token of another scope or
    cluster, or against an executor's :class:`FencingToken`, raises ``TypeError``.
    """

    cluster: str
    scope: str
    incarnation: int
    index: int

    def __str__(self) -> str:
        return f"{self.incarnation}.{self.index}"

    def __lt__(self, other: object) -> bool:
        if not isinstance(other, ScopeToken) or (other.cluster, other.scope) != (self.cluster, self.scope):
            raise TypeError(f"a token of scope {self.scope!r} cannot be compared with {other!r}")
        return (self.incarnation, self.index) < (other.incarnation, other.index)

    @classmethod
    def parse(cls, cluster: str, scope: str, text: str) -> ScopeToken:
        """The inverse of ``str(token)``. Raises ``ValueError``."""
        parts = text.split(".")
        if len(parts) != 2 or not all(part.isascii() and part.isdigit() and int(part) < 1 << 63 for part in parts):
            raise ValueError(f"{text!r} is not a token of the form incarnation.index, such as 1.42")
        return cls(cluster, scope, int(parts[0]), int(parts[1]))
