"""A leader calls resources only after activation (docs/lifecycle.md).

Before any call, the leader must have applied its term's no-op. Before it executes a command, the resource must also
have granted its claim, and the leader must have applied the activation entry. The command must be sent while the node
still leads.
"""

from typing import Any

from ....base.token import FencingToken
from ....outbox.state.codec import ACTIVATION, Activation, decode
from ....raft.core.entry import Entry, EntryKind
from ....raft.core.events import Role
from ...sim.resource import OutsideResource, ResourceCall
from ..ledger import Ledger
from ..observed import ObservedNode
from ..property import Property


class ActivationBarrier(Property):
    name = "activation barrier"

    def __init__(self, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._no_ops: dict[tuple[str, int, int], int] = {}
        """When the term's no-op was applied, by node, boot and term."""
        self._activations: dict[tuple[str, int, str, FencingToken], int] = {}
        """When each activation was applied, by node, boot, resource and token."""
        self._granted: dict[tuple[str, FencingToken, str], int] = {}
        """When the first claim was granted, by resource, token and holder."""

    def leaving(self, node: ObservedNode, resource: str, token: FencingToken) -> None:
        raft = node.raft
        if raft.role is not Role.LEADER or raft.current_term != token.term:
            raise self.broken(
                f"{node}, a {raft.role} of term {raft.current_term}, sends a call to {resource} with token {token}"
            )

    def applied(self, node: ObservedNode, entries: list[Entry], results: list[Any]) -> None:
        now_ns = self.ledger.now_ns
        for entry in entries:
            if entry.kind == EntryKind.NO_OP:
                self._no_ops.setdefault((node.name, node.boot, entry.term), now_ns)
            elif entry.kind == EntryKind.OUTBOX and len(entry.data) > 1 and entry.data[1] == ACTIVATION:
                activation = decode(entry.data)
                assert isinstance(activation, Activation)
                key = (node.name, node.boot, activation.resource, activation.token)
                self._activations.setdefault(key, now_ns)

    def called(self, call: ResourceCall, resource: OutsideResource) -> None:
        if call.read_only:
            return
        who, token = f"{call.node}/{call.boot}", call.token
        leadership = self.ledger.leaderships.get(call.token.term)
        if leadership is None or (leadership.name, leadership.boot) != (call.node, call.boot):
            led = "nobody" if leadership is None else f"{leadership.name}/{leadership.boot}"
            raise self.broken(f"{who} calls {call.resource} with token {call.token}, and {led} led that term")
        applied_ns = self._no_ops.get((call.node, call.boot, call.token.term))
        if applied_ns is None or applied_ns > call.sent_ns:
            raise self.broken(
                f"{who} calls {call.resource} with token {call.token} before it has applied the no-op of that term"
            )
        granted = (call.resource, token, call.holder)
        if call.kind == "claim":
            if call.decision == "accepted":
                self._granted.setdefault(granted, call.time_ns)
            return
        claimed_ns = self._granted.get(granted)
        if claimed_ns is None or claimed_ns > call.sent_ns:
            raise self.broken(f"{who} executes at {call.resource} with token {call.token}, without a granted claim")
        taken_over_ns = self._activations.get((call.node, call.boot, call.resource, token))
        if taken_over_ns is None or taken_over_ns > call.sent_ns:
            raise self.broken(
                f"{who} executes at {call.resource} with token {call.token} before it has applied its activation there"
            )
