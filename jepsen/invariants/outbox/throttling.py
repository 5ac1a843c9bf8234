"""Pauses and rate limits hold, also across failovers."""

from typing import Any

from ....base.token import FencingToken
from ....base.units import SECOND
from ....raft.core.entry import Entry
from ...sim.resource import OutsideResource
from ..ledger import Ledger
from ..observed import ObservedNode
from ..property import Property


class PauseHolds(Property):
    """Once a node has applied the entry that pauses a resource, the node starts no new calls to that resource. Calls
    that were already handed to its effects thread may still be sent.
    """

    name = "pause"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._allowed: dict[tuple[str, int, str], int] = {}
        """How many more calls may be sent, by node, boot and paused resource."""

    def applied(self, node: ObservedNode, entries: list[Entry], results: list[Any]) -> None:
        pauses = node.node.applier.cluster.pauses
        for resource in self.ledger.world.resources if pauses or self._allowed else ():
            if resource in pauses:
                self._allowed.setdefault((node.name, node.boot, resource), node.node.runtime.unfinished)
            else:
                self._allowed.pop((node.name, node.boot, resource), None)

    def leaving(self, node: ObservedNode, resource: str, token: FencingToken) -> None:
        if resource in node.node.applier.cluster.pauses:
            key = (node.name, node.boot, resource)
            if not self._allowed.get(key):
                raise self.broken(f"{node} sends a call to {resource}, which is paused")
            self._allowed[key] -= 1


class RateHolds(Property):
    """In any time T, a resource is sent at most ``burst + rate * T`` attempts, whichever leaders send them.

    The limit applies when an attempt starts, but this check counts the attempt when it is sent, which can be much
    later. To cover that delay, the check also allows for as many waiting batches as two leaders can have.

    T is cluster time. If wrong clocks step it forward, the step counts as time that has passed. ``MajorityTime`` checks
    that the clocks allowed the step.
    """

    name = "rate"
    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._leads_ns: dict[int, int] = {}
        """How far the sender's cluster time was ahead of true time, by the time at which a call was sent."""

    def leaving(self, node: ObservedNode, resource: str, token: FencingToken) -> None:
        self._leads_ns[self.ledger.now_ns] = node.node.loop.cluster_time_ns() - self.ledger.now_ns

    def finished(self) -> None:
        for resource in self.ledger.world.resources.values():
            if resource.spec.dispatch.interval_ns:
                self._check(resource)

    def _check(self, resource: OutsideResource) -> None:
        spec = resource.spec
        interval_ns, most = spec.dispatch.interval_ns, spec.dispatch.burst + 2 * spec.concurrency * spec.batch_limit
        paid_until_ns = lead_ns = 0
        for call in sorted(resource.calls, key=lambda call: call.sent_ns):
            before_ns, lead_ns = lead_ns, self._leads_ns.get(call.sent_ns, lead_ns)
            paid_until_ns -= max(lead_ns - before_ns, 0)
            paid_until_ns = max(paid_until_ns, call.sent_ns) + len(call.attempts) * interval_ns
            if paid_until_ns - call.sent_ns > most * interval_ns:
                raise self.broken(
                    f"with call {call.number}, {resource.name} was sent more than {most} attempts beyond its rate of "
                    f"{SECOND / interval_ns:g} a second"
                )
