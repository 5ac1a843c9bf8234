"""Requests that wait for a leadership transfer."""

from typing import Protocol

from ...core.events import Refused, RoleChange, TransferEnded
from ...core.step import NEVER


class TransferSink(Protocol):
    """Receives exactly one result of a transfer. Called on the node's loop; must not raise."""

    def done(self, leader: str, term: int) -> None:
        """Another node has become the leader. It is usually, but not always, the target of the transfer."""

    def refused(self, refusal: Refused) -> None:
        """The transfer was not started."""

    def ended(self, reason: str) -> None:
        """The transfer failed, and this node is the leader."""

    def unknown(self) -> None:
        """This node is no longer the leader, and knows of no other."""


class Transfers:
    """The requests that wait for the current transfer."""

    def __init__(self) -> None:
        self._waiting: list[tuple[int, TransferSink]] = []

    def __len__(self) -> int:
        return len(self._waiting)

    def begun(self, sink: TransferSink, expires_at: int) -> None:
        """Wait for the next leader until ``expires_at`` (monotonic nanoseconds)."""
        self._waiting.append((expires_at, sink))

    def ended(self, end: TransferEnded) -> None:
        for sink in self._take():
            sink.ended(end.reason)

    def role_changed(self, change: RoleChange, node_id: str) -> None:
        if not self._waiting or not change.leader:
            return
        for sink in self._take():
            if change.leader == node_id:
                sink.ended("no other node was elected")
            else:
                sink.done(change.leader, change.term)

    def deadline(self) -> int:
        return min([expires_at for expires_at, _ in self._waiting], default=NEVER)

    def expire(self, now: int) -> None:
        expired = [sink for expires_at, sink in self._waiting if expires_at <= now]
        if expired:
            self._waiting = [each for each in self._waiting if each[0] > now]
            for sink in expired:
                sink.unknown()

    def abandon(self) -> None:
        """End all waiting requests, because the node is stopping."""
        for sink in self._take():
            sink.unknown()

    def _take(self) -> list[TransferSink]:
        waiting, self._waiting = self._waiting, []
        return [sink for _, sink in waiting]
