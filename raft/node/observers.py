"""The interface of components that follow what happens on the node's loop."""

from typing import Any, Protocol

from ..core.configuration import Configuration
from ..core.entry import Entry, Snapshot
from ..core.events import RoleChange, TransferBegun, TransferEnded


class LoopObserver(Protocol):
    """Called on the node's loop, within a turn. An exception stops the node. Subclasses override what they need."""

    def role_changed(self, change: RoleChange) -> None:
        return

    def applied(self, entries: list[Entry], results: list[Any]) -> None:
        return

    def restored(self, snapshot: Snapshot) -> None:
        """A snapshot replaced the state machines. The entries it covers are not reported to :meth:`applied`."""
        return

    def configuration_changed(self, configuration: Configuration) -> None:
        """A new configuration is in force. It may not be committed yet."""
        return

    def transfer_begun(self, transfer: TransferBegun) -> None:
        """This leader is transferring leadership: start no new work."""
        return

    def transfer_ended(self, transfer: TransferEnded) -> None:
        """The transfer failed, and this node is still the leader."""
        return

    def refused_as_removed(self) -> None:
        """A peer has refused this node, because the node was removed from the cluster. This comes between turns."""
        return

    def before_turn_ends(self, now: int) -> None:
        """Follows any of the calls above, and ``RaftLoop.wake``. A busy node may leave it out of other turns."""
        return

    def stopped(self) -> None:
        """The node has failed or is closing. The observer must stop acting as leader at once."""
        return
