"""Adds, replaces and removes resources, at the start and while the node runs. Other resources are not affected.

A new leader may take over unfinished attempts because its token is higher. A replacement keeps the token, so neither
the fence nor the activation entry separates the old adapter's attempts from the new one's. The old adapter therefore
drains first: it starts nothing more, and is replaced only when every call has returned and every outcome is applied.
At that point the replicated state describes each command completely, and the new queue is filled from it.

An attempt that timed out may still reach the target afterwards. That is no different from any retry within a term.
"""

from collections.abc import Mapping
from functools import partial

from ...base.logs import get_logger
from ..capabilities import capabilities
from ..first_use import first_use_of
from ..resource import Resource
from ..state.on_end import OnEndByEffect
from .calls.timeouts import ANSWER_TIMEOUT_S, bounded
from .context import EffectsContext, ManagedResource
from .definition import Definition
from .measures import ResourceMeasures
from .tenure import Tenure

_LOG = get_logger("fencepost.effects")


class Replacements:
    """The only code that changes the resources of an :class:`EffectsContext`."""

    def __init__(self, context: EffectsContext, foreign_on_end: OnEndByEffect) -> None:
        self._context = context
        self._foreign_on_end = foreign_on_end
        self.measures: dict[str, ResourceMeasures] = {}
        """The measures of every resource that this process has had. A reload does not reset them."""
        self.waiting: dict[str, Definition | None] = {}
        """The new definition of each draining resource. None removes the resource."""
        self.count = 0
        """The number of replacements that have finished."""

    def request(self, changes: Mapping[str, Definition | None]) -> None:
        """Begin to drain the changed resources. Their new ``on_end`` does not wait for that."""
        context = self._context
        for name, definition in changes.items():
            if superseded := self.waiting.get(name):
                self._close(superseded.resource)
            self.waiting[name] = definition
            if managed := context.resources.get(name):
                managed.outgoing = True
        newest = {name: managed.definition for name, managed in context.resources.items()} | self.waiting
        context.on_end = {**self._foreign_on_end} | {
            (name, effect): on_end for name, each in newest.items() if each for effect, on_end in each.on_end.items()
        }

    def advance(self, tenure: Tenure | None) -> dict[str, str]:
        """Replace the resources that have drained. Returns for each whether it was added, changed or removed."""
        replaced = {}
        for name in list(self.waiting):
            old, session = self._context.resources.get(name), tenure.session(name) if tenure else None
            # Wait for running calls, including any that this node started in an earlier term.
            is_opening = session and (session.claiming or session.unusable.is_checking)
            if (old and old.executing) or is_opening or (session and not session.dispatcher.idle):
                continue
            new = self.waiting.pop(name)
            self._replace(name, old, new)
            replaced[name] = "removed" if not new else "changed" if old else "added"
            if tenure is not None:
                tenure.renew(name)
        return replaced

    def _replace(self, name: str, old: ManagedResource | None, new: Definition | None) -> None:
        context = self._context
        if new is None:
            context.resources.pop(name, None)
        else:
            measures = self.measures.setdefault(name, ResourceMeasures(context.clock.monotonic_ns))
            context.stale_refusals.setdefault(name, 0)
            first_use_of(new.resource).follow(context.machine)
            context.resources[name] = ManagedResource(new, measures)
        if old is not None:
            self._close(old.resource, successor=new.resource if new else None)
        self.count += 1

    def _close(self, resource: Resource, successor: Resource | None = None) -> None:
        """Close a replaced adapter.

        The effects loop starts work in the order of submission, so the successor's ``take_over`` runs before its claim.
        """

        async def close() -> None:
            if successor is not None and type(successor) is type(resource):
                capabilities(successor).take_over(resource)
            async with bounded(ANSWER_TIMEOUT_S, f"resource {resource.name!r} when it was closed"):
                await resource.close()

        self._context.runtime.run(close, partial(_closed, resource.name))


def _closed(name: str, _: None, error: BaseException | None) -> None:
    if error is not None:
        _LOG.warning("resource_not_closed", resource=name, error=error)
