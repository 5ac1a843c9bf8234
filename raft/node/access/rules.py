"""The right that each call method needs. A method that is not listed is denied."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from ...principal import OPERATE, READ, SCOPE, Principal


class Rule(NamedTuple):
    right: str
    audited: bool = False
    while_cut_off: bool = False
    """Served even by a node that may have missed a revocation, so that an outage can be diagnosed."""
    scopes: Callable[[dict[str, Any]], list[Any]] | None = None
    """The scopes that a call names. The right to all of them suffices too."""

    def missing(self, principal: Principal, parameters: dict[str, Any]) -> str:
        """The right that ``principal`` lacks for this call, or the empty string."""
        if principal.may(self.right):
            return ""
        if self.scopes is None or not any(role.startswith(SCOPE) for role in principal.roles):
            return self.right
        return next((f"{SCOPE}:{name}" for name in self.scopes(parameters) if not principal.may(SCOPE, name)), "")


def _scope(name: Any) -> str:
    if not isinstance(name, str):
        raise TypeError("a scope is a string")
    return name


def _each(rule: Rule, methods: str) -> dict[str, Rule]:
    return dict.fromkeys(methods.split(), rule)


_CHANGE = Rule(OPERATE, audited=True)

RULES = {
    **_each(Rule(READ, while_cut_off=True), "status member.list events"),
    **_each(Rule(READ), "command.get command.list log.entries resource.fences scope.list"),
    **_each(Rule(READ, scopes=lambda call: [_scope(call["scope"])]), "scope.get scope.watch"),
    "lease.grant": Rule(SCOPE, audited=True, scopes=lambda call: [_scope(lease[1]) for lease in call["leases"]]),
    # These reach only the leases of the caller's secret session.
    **_each(Rule(SCOPE, scopes=lambda call: []), "lease.keep_alive lease.wait"),
    **_each(Rule(SCOPE, audited=True, scopes=lambda call: []), "lease.revoke lease.checkpoint"),
    **_each(Rule(OPERATE), "snapshot.next snapshot.end token.list"),
    **_each(_CHANGE, "command.cancel command.redrive command.resolve command.discard"),
    **_each(_CHANGE, "member.add member.promote member.remove"),
    **_each(_CHANGE, "cluster.transfer_leader cluster.step_down cluster.upgrade snapshot.begin"),
    **_each(_CHANGE, "resource.claim resource.mode resource.release scope.resign"),
    **_each(_CHANGE, "token.create token.revoke cert.revoke"),
}

_READS_WITHOUT = {"resource.mode": "mode", "resource.release": "owner"}
"""Methods that change nothing unless this parameter is given."""


def rule_for(method: str, parameters: dict[str, Any]) -> Rule | None:
    if method in _READS_WITHOUT and not parameters.get(_READS_WITHOUT[method]):
        return Rule(READ)
    return RULES.get(method)
