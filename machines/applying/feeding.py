"""Learns which effects each kind of proposal enqueues, so that a leader can refuse it while they have no room.

What a proposal will enqueue is known only once it is applied, and then it is too late. So the leader expects of it what
proposals of its kind have enqueued on this node so far. None of this is replicated.
"""

from collections.abc import Sequence

from ...outbox.service.admission import Demand, Fed
from ...outbox.state.codec import Enqueued

EFFECTS_MAX = 64
"""The most effects that are remembered for one kind, since a machine could name them after its commands."""


class Feeds(dict[type | str, Demand]):
    """The expected demand of each class of command and, for endings, of each effect of a follow-up.

    A demand is replaced and never changed, since another thread reads it.
    """

    def learn(self, kind: type | str, enqueued: Sequence[Enqueued]) -> None:
        latest: dict[Fed, tuple[int, int]] = {}
        for each in enqueued:
            if not each.cancels:
                key = Fed(each.resource, each.effect, each.not_before_ns > each.time_ns, bool(each.lane))
                count, size = latest.get(key, (0, 0))
                latest[key] = count + 1, size + len(each.payload)
        if latest:
            merged = {**self.get(kind, {}), **latest}
            self[kind] = merged if len(merged) <= EFFECTS_MAX else dict(list(latest.items())[:EFFECTS_MAX])
