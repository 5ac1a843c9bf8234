"""The properties of fencing tokens, checked on each resource's own record of calls."""

from typing import NamedTuple

from ....base.errors import DuplicateGeneration, StaleLeader
from ....base.token import FencingToken
from ....outbox.resource import Guarantee
from ...sim.resource import OutsideResource, ResourceCall
from ..ledger import Ledger
from ..property import Property
from .calls import accepted, text


class _Highest(NamedTuple):
    token: FencingToken
    holder: str
    call: int
    """The number of the first call accepted with this token; 0 if the token comes from a backup."""


class _FenceProperty(Property):
    """Tracks the highest token that each fenced resource has accepted."""

    spans_incarnations = True

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._highest: dict[str, _Highest] = {}

    def _highest_after(self, call: ResourceCall, resource: OutsideResource) -> _Highest | None:
        highest = self._highest.get(call.resource)
        rises = highest is None or call.token > highest.token
        if rises and accepted(call) and resource.spec.guarantee is Guarantee.FENCED:
            highest = self._highest[call.resource] = _Highest(call.token, call.holder, call.number)
        return highest

    def resource_restored(self, resource: OutsideResource) -> None:
        self._highest.pop(resource.name, None)
        stored = resource.store.fences.get(resource.name)
        if stored is not None and resource.spec.guarantee is Guarantee.FENCED:
            self._highest[resource.name] = _Highest(stored.token, stored.holder, 0)


class TokenOrder(_FenceProperty):
    """No lower token is accepted after a higher one, and each token has one holder."""

    name = "F1 token order"

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        highest = self._highest_after(call, resource)
        if highest is None or not accepted(call):
            return
        token, holder, number = highest
        if call.token < token:
            raise self.broken(f"{text(call)} was accepted after call {number} with token {token}")
        if call.holder != holder:
            raise self.broken(f"{text(call)} was accepted for {call.holder}, and call {number} for {holder}")


class TokenElected(Property):
    """An accepted token comes from the leader of a term whose no-op is committed."""

    name = "F5 token elected"

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        if not accepted(call):
            return
        ledger, term = self.ledger, call.token.term
        leadership, index = ledger.leaderships.get(term), ledger.no_ops.get(term)
        if leadership is None or leadership.name != call.node:
            led = "nobody" if leadership is None else leadership.name
            raise self.broken(f"{text(call)} was accepted, and {led} led term {term}")
        if index is None or index != leadership.start_index:
            raise self.broken(
                f"{text(call)} was accepted, and the no-op of term {term} at index {leadership.start_index} "
                f"is not committed"
            )
        node = ledger.nodes[call.node]
        if call.token.incarnation != node.node.directory.incarnation:
            raise self.broken(f"{text(call)} was accepted; its incarnation is {node.node.directory.incarnation}")


class MarkDurable(_FenceProperty):
    """A resource makes its fence durable before it responds, and the fence survives restarts."""

    name = "F8 mark durable"

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        if mark := self._highest_after(call, resource):
            self._check(resource, mark, f"after {text(call)}")

    def finished(self) -> None:
        for name, mark in self._highest.items():
            self._check(self.ledger.world.resources[name], mark, "in the end")

    def _check(self, resource: OutsideResource, mark: _Highest, when: str) -> None:
        stored = resource.store.fences.get(resource.name)
        if stored is None or stored.token < mark[0]:
            raise self.broken(
                f"{when} resource {resource.name} has {stored.token if stored else 'nothing'} stored, and in call "
                f"{mark.call} it accepted {mark.token}"
            )


class StaleMeansHigher(_FenceProperty):
    """A resource refuses a token as stale only after it has accepted a higher token. It refuses a token as a duplicate
    only if another holder has presented the same token.
    """

    name = "F9 stale means higher"

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        highest = self._highest_after(call, resource)
        if call.decision not in (StaleLeader.code, DuplicateGeneration.code):
            return
        refused = f"{text(call)}, of {call.holder}, was refused as {call.decision}"
        if resource.spec.guarantee is not Guarantee.FENCED:
            raise self.broken(f"{refused} by a {resource.spec.guarantee.value} resource")
        if highest is None:
            raise self.broken(f"{refused}, and no token was accepted before")
        stale = call.token < highest.token
        duplicate = call.token == highest.token and call.holder != highest.holder
        if not (stale if call.decision == StaleLeader.code else duplicate):
            raise self.broken(f"{refused}, and the highest accepted before is {highest.token}, of {highest.holder}")
