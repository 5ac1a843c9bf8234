"""The calls that go to a resource's adapter: its fence, the fence's mode, and the fields of its effects."""

import time
from collections.abc import Callable, Collection, Mapping
from functools import partial

from ...base.errors import CommandInvalid, ModeUnsupported, NotFound, NotLeader
from ...base.field_kinds import unknown_kinds
from ...base.logs import get_logger
from ...base.replies import Reply, Token
from ...base.settings import did_you_mean
from ...outbox.capabilities import capabilities, open_resource
from ...outbox.dispatch.authority import Authority
from ...outbox.dispatch.calls.batch import checked_fence, text_of
from ...outbox.dispatch.calls.runtime import EffectsRuntime
from ...outbox.dispatch.calls.timeouts import ANSWER_TIMEOUT_S, bounded
from ...outbox.dispatch.context import ManagedResource
from ...outbox.dispatch.coordinator import EffectsCoordinator
from ...outbox.dispatch.definition import Definition
from ...outbox.dispatch.modes import modal, mode_json
from ...outbox.dispatch.permits import Permits
from ...outbox.resource import Fence, FenceMode, ReleasableResource, Resource
from ..method import serves
from ..resources import (
    EffectFields,
    Fences,
    GetEffectFields,
    GetFences,
    Release,
    ReleaseResource,
    ResourceMode,
    SetMode,
)
from ..resources import Fence as FenceRow

_log = get_logger("fencepost.effects")


def definition_with(effects: EffectsCoordinator, resource: str, effect: str) -> Definition:
    """The definition of a resource that has this effect. Raises :class:`NotFound`."""
    if (managed := effects.managed.get(resource)) is None:
        raise NotFound(f"this node has no resource {resource!r}{_hint(resource, effects.managed)}")
    if effect not in (known := managed.definition.effects):
        raise NotFound(f"resource {resource!r} has no effect {effect!r}{_hint(effect, known)}")
    return managed.definition


def _hint(name: str, known: Collection[str]) -> str:
    return did_you_mean(name, known) or f" (it has {', '.join(sorted(known)) or 'none'})"


class FenceCalls:
    def __init__(self, effects: EffectsCoordinator) -> None:
        self._effects = effects

    @serves(GetEffectFields)
    def fields(self, request: GetEffectFields, reply: Reply[EffectFields]) -> None:
        definition = definition_with(self._effects, request.resource, request.effect)
        is_built = request.effect not in definition.left_out
        resource = capabilities(definition.resource)
        fields = resource._required_fields(request.effect) if is_built else ()
        shapes = resource._shapes(request.effect) if is_built else []
        may_wait = bool(shapes) or resource._has_workers or request.effect in definition.on_end
        kinds = resource._field_kinds(request.effect) if is_built else unknown_kinds()
        reply(EffectFields(sorted(fields), shapes, may_wait, kinds), None)

    @serves(GetFences)
    def fences(self, request: GetFences, reply: Reply[Fences]) -> None:
        status = self._effects.status()
        body: dict[str, FenceRow] = {}
        if not status:
            reply(Fences({}), None)

        def answered(name: str, fence: Fence | None, error: BaseException | None) -> None:
            body[name] = FenceRow(
                kind=status[name].kind,
                guarantee=status[name].guarantee,
                activation=status[name].activation,
                token=None if fence is None else Token.of(fence.token),
                holder="" if fence is None else fence.holder,
                leader_token=status[name].token,
                error="" if error is None else text_of(error),
            )
            if len(body) == len(status):
                reply(Fences(dict(sorted(body.items()))), None)

        for name, resource in self._effects.resources.items():

            async def ask(name: str = name, resource: Resource = resource) -> Fence | None:
                await self._effects.permits.admit(name, resource)
                async with bounded(ANSWER_TIMEOUT_S, f"resource {name!r} when asked for its fence"):
                    await open_resource(resource)
                    return checked_fence(name, await resource.fence())

            self._effects.runtime.run(ask, partial(answered, name))


class ModeCalls:
    """The calls that read or change a resource's fence: ``resource.mode`` and ``resource.release``."""

    def __init__(
        self,
        resources: Mapping[str, ManagedResource],
        runtime: EffectsRuntime,
        authority: Callable[[], Authority | None],
        time_ns: Callable[[], int] = time.time_ns,
        permits: Permits | None = None,
    ) -> None:
        self._permits = permits or Permits()
        self._resources = resources
        self._runtime = runtime
        self._authority = authority
        self._time_ns = time_ns

    def _resource(self, name: str) -> Resource:
        if name not in self._resources:
            raise NotFound(f"this node has no resource {name!r}", next_step="fencepost resource fences")
        return self._resources[name].resource

    @serves(ReleaseResource)
    def release(self, request: ReleaseResource, reply: Reply[Release]) -> None:
        resource, authority = self._resource(request.resource), self._authority()

        async def ask() -> Release:
            await self._permits.admit(request.resource, resource)
            return await release(resource, authority, request.owner)

        self._runtime.run(ask, reply)

    @serves(SetMode)
    def mode(self, request: SetMode, reply: Reply[ResourceMode]) -> None:
        name, wanted, quiet_ns = request.resource, request.mode, request.quiet_ns
        resource = self._resource(name)
        found = modal(resource)
        if found is None:
            why, fix = capabilities(resource).no_modes
            raise ModeUnsupported(f"resource {name!r} is of kind {resource.kind} and has no mode: {why}", next_step=fix)
        authority = self._authority()
        if wanted and wanted not in (FenceMode.OBSERVE.value, FenceMode.ENFORCE.value):
            raise CommandInvalid(f"no mode {wanted!r}", next_step="observe or enforce")
        if wanted and (authority is None or authority.revoked):
            raise NotLeader("only a leader that holds the resource's fence can change its mode", next_step="ask again")

        async def ask() -> ResourceMode:
            await self._permits.admit(name, resource)
            await open_resource(resource)
            if not wanted or authority is None:
                report = await found.mode()
            else:
                report = await found.set_mode(authority.token, authority.holder, FenceMode(wanted), quiet_ns)
            return ResourceMode(resource=name, now_ns=self._time_ns(), **mode_json(report))

        self._runtime.run(ask, reply)


async def release(resource: Resource, authority: Authority | None, owner: str) -> Release:
    """Answer ``resource.release``. Without ``owner``, this only reports which other cluster owns the resource."""
    name = resource.name
    if not isinstance(resource, ReleasableResource):
        raise CommandInvalid(
            f"resource {name!r} is of kind {resource.kind} and has no ledger that fencepost can release",
            next_step="reset the fence in the system that stores it, or use another resource name",
        )
    await open_resource(resource)
    found = await resource.foreign_fence()
    released = False
    if owner:
        if authority is None or authority.revoked:
            raise NotLeader("only the leader can release a resource", next_step="try again")
        released = await resource.release(authority.token, authority.holder, owner)
    if released:
        _log.warning("resource_released", resource=name, previous_cluster=owner)
    if found is None:
        return Release(name, None, None, None, released)
    return Release(name, found.cluster, Token.of(found.token), found.holder, released)
