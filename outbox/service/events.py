"""A node's recent local events, kept in memory. Elections and activations are in the replicated state instead."""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from ...base.token import FencingToken, token_json
from ...raft.core.configuration import Configuration
from ...raft.core.events import Role, RoleChange, TransferBegun, TransferEnded
from ...raft.node.observers import LoopObserver
from ..resource import Attempt

RECENT_EVENTS_KEPT = 256
REFUSED_ATTEMPTS_KEPT = 100
"""The most refused attempts that one event lists. The resource's own records have the rest."""


class RecentEvents(LoopObserver):
    """A bounded list of numbered events."""

    def __init__(
        self,
        node_id: str,
        time_ns: Callable[[], int],
        stale_refusals: Mapping[str, int],
        refused: Callable[[str], list[tuple[FencingToken, Sequence[Attempt]]]] = lambda resource: [],
    ) -> None:
        """``time_ns`` supplies timestamps, which are only displayed.

        ``stale_refusals`` counts how often each resource has refused this node's token. ``refused`` returns a
        resource's list of refused batches, and this object empties that list.
        """
        self._refused = refused
        self._node_id = node_id
        self._time_ns = time_ns
        self._stale_refusals = stale_refusals
        self._refusals_seen = dict(stale_refusals)
        self._events: deque[dict[str, Any]] = deque(maxlen=RECENT_EVENTS_KEPT)
        self._number = 0
        self._term = 0
        self._role = Role.FOLLOWER
        self._leader = ""

    def since(self, number: int) -> list[dict[str, Any]]:
        """The events after ``number``, oldest first."""
        return [each for each in self._events if each["number"] > number]

    def _record(self, event: str, *, resource: str = "", **more: Any) -> None:
        self._number += 1
        row = {"number": self._number, "time_ns": self._time_ns(), "event": event, "node": self._node_id}
        self._events.append({**row, "term": self._term, "resource": resource or None, **more})

    def role_changed(self, change: RoleChange) -> None:
        if self._role is Role.LEADER and change.role is not Role.LEADER:
            self._record("stopped-leading", reason=change.reason)
        self._term = change.term
        if change.role is Role.LEADER:
            self._record("leads", reason=change.reason)
        elif change.role is Role.CANDIDATE:
            self._record("campaigns", reason=change.reason)
        elif change.leader and change.leader != self._leader:
            self._record("follows", leader=change.leader)
        self._role = change.role
        self._leader = change.leader

    def configuration_changed(self, configuration: Configuration) -> None:
        self._record(
            "members",
            voters=list(configuration.voters),
            outgoing=list(configuration.outgoing),
            learners=list(configuration.learners),
        )

    def transfer_begun(self, transfer: TransferBegun) -> None:
        self._record("hands-over", target=transfer.target)

    def transfer_ended(self, transfer: TransferEnded) -> None:
        self._record("keeps-leading", target=transfer.target, reason=transfer.reason)

    def before_turn_ends(self, now: int) -> None:
        if self._refusals_seen != self._stale_refusals:
            for resource, count in self._stale_refusals.items():
                before = self._refusals_seen.get(resource, 0)
                if count > before:
                    self._record_refusal(resource, count - before)
            self._refusals_seen = dict(self._stale_refusals)

    def _record_refusal(self, resource: str, times: int) -> None:
        batches = self._refused(resource)
        attempts = [
            {"id": attempt.operation_id, "attempt": attempt.number, "token": token_json(token)}
            for token, batch in batches
            for attempt in batch
        ]
        batches.clear()
        self._record("stale-refused", resource=resource, times=times, attempts=attempts[:REFUSED_ATTEMPTS_KEPT])
