"""What the gate and the repairs may ask of the running relays, on the node's loop."""

from typing import Protocol


class Relays(Protocol):
    def servers(self) -> dict[str, str]:
        """By source, the server on which this leader last compared it, or "". A compared SQLite source is left out."""

    def refresh(self, name: str) -> None:
        """Ask the relay to read its table now, and to check on a new connection which server has its address."""

    def is_current(self, name: str, since_ns: int) -> bool:
        """Whether the source is compared, and both steps of :meth:`refresh` have found no change since this time."""

    def has_address(self, name: str, since_ns: int) -> bool:
        """Like :meth:`is_current`, but also requires that the new connection has really reached a server."""

    def has_delivered(self, name: str) -> bool:
        """Whether this leader has delivered the cancellations that it found in the source's table."""

    def has_cancellation(self, operation_id: str) -> bool:
        """Whether a cancellation of this id has been read, and is still in its table."""

    def is_unavailable(self, name: str) -> bool: ...

    def unkept_from_ns(self, succeeded: bool) -> int:
        """The earliest time from which some available source with ``keep_rows`` has not stored the endings yet."""

    def were_read_since(self, time_ns: int) -> bool:
        """Whether each source has been read, or has failed, since this time. If not, request the reads."""

    def were_drained_since(self, time_ns: int) -> bool:
        """Whether the rows that were ready at this time have been dealt with. If not, request the reads."""
