"""Holds the commands of a resource's unusable effects, and notices when such an effect has been repaired.

An effect is unusable if it cannot be executed as it is defined, whatever the payload: its SQL is wrong, its table is
missing, or its handler cannot be imported. The resource stays active, and the effect's commands get no attempts. A
corrected definition arrives with a reload. A corrected target is found by opening the resource again.
"""

from collections.abc import Mapping
from typing import Any

from ...base.backoff import backoff
from ...base.logs import get_logger
from ...base.units import SECOND
from ..capabilities import capabilities, open_resource
from ..health.facts import UnusableEffect
from .calls.batch import storable
from .calls.timeouts import bounded
from .context import EffectsContext
from .definition import Definition
from .dispatcher import Dispatcher

_LOG = get_logger("fencepost.effects")

CHECK_MIN_NS = SECOND // 10
CHECK_MAX_NS = 5 * SECOND
"""While a due command is held, the pause between two checks grows from ``CHECK_MIN_NS`` to ``CHECK_MAX_NS``."""
CHECK_UNUSED_NS = 60 * SECOND
"""The pause while no due command is held. Each check may leave an error in the target's log."""
CHECK_TIMEOUT_S = 60.0
"""A check may have to wait for the resource's running calls."""


class UnusableEffects:
    def __init__(self, context: EffectsContext, definition: Definition, dispatcher: Dispatcher) -> None:
        self._context = context
        self._definition = definition
        self._capabilities = capabilities(definition.resource)
        self._dispatcher = dispatcher
        self._reported: Mapping[str, str] | None = None
        """The adapter's latest ``unusable_effects``. It lacks the effects in ``Definition.left_out``."""
        self.reasons: dict[str, str] = {}
        """The reason for each unusable effect. It is empty until the resource has been claimed."""
        self.is_checking = False
        self._checked_ns = 0
        self._checks_with_commands = 0

    def follow(self) -> None:
        """Update ``reasons`` from the adapter, which can find unusable effects during a claim, a check or a call."""
        reported: Any = self._capabilities.unusable_effects
        if reported == self._reported:
            return
        if not isinstance(reported, Mapping):  # A mistake in a plugin must not stop the node.
            reported = dict.fromkeys(reported or (), "its resource gives no reason")
        self._reported, before, name = dict(reported), self.reasons, self._definition.resource.name
        found = {**self._reported, **self._definition.left_out}
        self.reasons = {effect: storable(str(found[effect])) for effect in sorted(found)}
        if self.reasons == before:
            return
        self._checked_ns = self._context.node_loop.cluster_time_ns()
        self._dispatcher.queue.hold_effects(self.reasons)
        for effect, reason in self.reasons.items():
            if effect not in before:
                _LOG.warning("effect_unusable", resource=name, effect=effect, reason=reason)
        for effect in sorted(before.keys() - self.reasons.keys()):
            _LOG.info("effect_usable", resource=name, effect=effect)
            self._dispatcher.breakers.probe_soon(end_deferrals=False)

    def pump(self, now_ns: int) -> int:
        """Call this while the resource may start commands. Returns the cluster time at which more is due, or 0."""
        self.follow()
        queue = self._dispatcher.queue
        if queue.held and queue.release_held():
            return now_ns
        if not self._reported or self.is_checking:
            return 0
        if any(queue.held.first_due(effect, now_ns) for effect in self._reported):
            pause_ns = backoff(CHECK_MIN_NS, CHECK_MAX_NS, self._checks_with_commands)
        else:
            pause_ns, self._checks_with_commands = CHECK_UNUSED_NS, 0
        if now_ns < self._checked_ns + pause_ns:
            return self._checked_ns + pause_ns
        self._checks_with_commands += 1
        self.check()
        return 0

    def check(self) -> None:
        """Let the adapter examine its unusable effects again, if it has any."""
        resource = self._definition.resource

        async def check() -> None:
            async with bounded(CHECK_TIMEOUT_S, f"resource {resource.name!r} when its effects were checked"):
                await open_resource(resource)

        if self._reported and not self.is_checking:
            self.is_checking = True
            self._context.runtime.run(check, self._checked)

    def _checked(self, _: None, error: BaseException | None) -> None:
        """A failed check changes nothing. If the target is down, the calls of the other effects will show that."""
        self.is_checking, self._checked_ns = False, self._context.node_loop.cluster_time_ns()
        if error is not None:
            _LOG.warning("effects_not_checked", resource=self._definition.resource.name, error=error)
        self.follow()
        self._context.node_loop.wake()

    def facts(self, now_ns: int) -> list[UnusableEffect]:
        held = self._dispatcher.queue.held
        return [UnusableEffect(effect, why, held.first_due(effect, now_ns)) for effect, why in self.reasons.items()]
