"""Finds out whether a follower reaches the resources and sources that it would need as the leader."""

from functools import partial

from ...base.logs import get_logger
from ...base.units import SECOND
from ...outbox.capabilities import capabilities, open_resource
from ...outbox.dispatch.calls.batch import text_of
from ...outbox.dispatch.calls.timeouts import ANSWER_TIMEOUT_S, bounded
from ...outbox.dispatch.coordinator import EffectsCoordinator
from ...outbox.resource import Resource
from ...outbox.state.on_end import MACHINE
from ...raft.node.loop import RaftLoop
from ...sources.coordinator import Source, SourceCoordinator
from ...sources.settings import as_source

_LOG = get_logger("fencepost")

PROBE_NS = 5 * SECOND


class Targets:
    """Probes a follower's resources and sources.

    Otherwise only a leader connects to them. A node that cannot reach one would notice that only after it had taken
    over, and the commands would wait.
    """

    def __init__(self, loop: RaftLoop, effects: EffectsCoordinator, sources: SourceCoordinator) -> None:
        self._loop = loop
        self._effects = effects
        self._sources = sources
        self._probe_at = 0
        self._answered: dict[str, bool | None] = {}
        """Whether each target answered its last probe; None before the first has ended."""
        self._asked_at: dict[str, int] = {}
        """When each of the running probes began."""

    def forget(self) -> None:
        self._answered, self._probe_at = {}, 0

    def obstacle(self, now: int) -> str:
        """Probe the targets if that is due. Returns why the node should not lead, as far as is known."""
        if now >= self._probe_at:
            self._probe_at = now + PROBE_NS
            self._probe(now)
        for target, answered in self._answered.items():
            if answered is False or now >= self._asked_at.get(target, now) + PROBE_NS:
                return f"it cannot reach {target}"
        return "it is probing its resources and sources" if None in self._answered.values() else ""

    def _probe(self, now: int) -> None:
        effects, sources = self._effects, self._sources
        if effects.permits.hold:
            # A held cluster uses no targets, and ``cluster release`` would mistake the probes for a live cluster.
            return
        # A resource may be usable only after its `before_activation` hook, which must not run on a follower.
        probes = {
            f"resource {name}": partial(effects.runtime.run, partial(self._ask_resource, name, each.resource))
            for name, each in effects.managed.items()
            if name != MACHINE and each.definition.activation.required and not each.definition.activation.before
        }
        for name, source in sources.sources.items():
            probes[f"source {name}"] = partial(sources.runtime.run, partial(_ask_source, name, source))
        self._answered = {target: self._answered.get(target) for target in probes}
        for target, run in probes.items():
            if target not in self._asked_at:
                self._asked_at[target] = now
                run(self._loop.guarded(partial(self._ended, target)))

    async def _ask_resource(self, name: str, resource: Resource) -> None:
        await self._effects.permits.admit(name, resource)
        async with bounded(ANSWER_TIMEOUT_S, f"resource {name!r}"):
            await open_resource(resource)
            await capabilities(resource)._reach()
            await resource.fence()

    def _ended(self, target: str, _: None, error: BaseException | None) -> None:
        del self._asked_at[target]
        if target in self._answered:
            if error is not None and self._answered[target] is not False:
                _LOG.warning("priority_probe_failed", target=target, error=text_of(error))
            self._answered[target] = error is None


async def _ask_source(name: str, source: Source) -> None:
    table = source.connect()
    try:
        with as_source(name):
            async with bounded(ANSWER_TIMEOUT_S, f"source {name!r}"):
                await table.owner()
    finally:
        await table.close()
