"""Prunes a resource's deduplication rows.

A command that the cluster remembers may be attempted again, so its row stays until the cluster has forgotten it, and
for as long afterwards as a restore may bring it back.
"""

from collections.abc import Callable
from dataclasses import dataclass

from ...base.errors import FenceError
from ...base.logs import get_logger
from ..resource import PrunableResource, is_prunable
from ..state.retention import prunable_below
from .authority import Authority
from .context import EffectsContext, ManagedResource

_LOG = get_logger("fencepost.effects")

ROUND = 256
"""A round of pruning starts after this many more commands were forgotten, so that each transaction is worthwhile.

A new leader always starts with a round.
"""
ROWS_AT_ONCE = 256
"""The most rows deleted in one transaction. It is small because effects wait while the transaction runs."""


@dataclass
class Pruner:
    """Prunes one resource during one term. Its progress is not replicated, as pruning is safe to repeat or skip."""

    _context: EffectsContext
    _managed: ManagedResource
    _authority: Authority
    _is_active: Callable[[], bool]
    _on_trouble: Callable[[BaseException], None]
    """Called when the resource refuses the token."""

    def __post_init__(self) -> None:
        resource = self._managed.resource
        self._resource: PrunableResource | None = resource if is_prunable(resource) else None
        self._due_at = 0
        """The next round starts when the cluster's total of forgotten commands reaches this number."""
        self._below = 0
        self._under_way = False

    def pump(self) -> None:
        """Start a round of pruning if one is due."""
        if self._resource is None or self._under_way or self._context.machine.forgotten < self._due_at:
            return
        if not self._is_active() or not self._authority.valid():
            return
        machine = self._context.machine
        below = self._context.gate.prunable(prunable_below(machine, machine.remembers_from()))
        self._due_at = machine.forgotten + ROUND
        if below > self._below:
            self._below = below
            self._forget(self._resource, below)

    def _forget(self, resource: PrunableResource, below: int) -> None:
        authority = self._authority

        async def forget() -> bool:
            if authority.revoked:
                return False
            return bool(await resource.forget(authority.token, authority.holder, below, ROWS_AT_ONCE))

        def ended(more: bool | None, error: BaseException | None) -> None:
            self._under_way = False
            if error is not None:
                # Reset the progress, so that the next round also covers the rows that this round failed to delete.
                self._below = 0
                _LOG.warning("pruning_failed", resource=resource.name, below=below, error=error)
                if isinstance(error, FenceError):
                    self._on_trouble(error)
            elif more and not authority.revoked and self._is_active():
                self._forget(resource, below)

        self._under_way = True
        self._context.runtime.run(forget, ended)
