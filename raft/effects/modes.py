"""The operator requests that read or change a resource's fence: its mode and its owner."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from msgspec import convert

from ..api.method import Reply, Token, serves
from ..api.resources import Mode, Release, ReleaseResource, ResourceMode, SetMode
from ..core.errors import CommandInvalid, ModeUnsupported, NotFound, NotLeader
from ..logs import get_logger
from ..ports import FenceMode, ModalResource, ModeReport, ReleasableResource, Resource, capabilities
from .authority import Authority
from .context import ManagedResource
from .runtime import EffectsRuntime

_log = get_logger(__name__)


def modal(resource: Resource) -> ModalResource | None:
    """The resource if it supports fence modes, otherwise None. For some kinds, that depends on the configuration."""
    if not isinstance(resource, ModalResource) or resource.mode_seen is None:
        return None
    return resource


def mode_json(report: ModeReport) -> dict[str, Any]:
    fields = {name: (value or None) if name.endswith("_ns") else value for name, value in report._asdict().items()}
    return {**fields, "mode": report.mode.value}


def seen_mode(resource: Resource) -> Mode | None:
    """The resource's fence mode as this process last saw it; None for a resource without fence modes."""
    try:
        found = modal(resource)
        seen = None if found is None else found.mode_seen
        return None if seen is None else convert(mode_json(seen), Mode)
    except Exception:
        # An error in a custom resource must not break the status. `fencepost resource mode` shows the error.
        return None


class ModeCalls:
    """The calls that read or change a resource's fence: ``resource.mode`` and ``resource.release``."""

    def __init__(
        self,
        resources: Mapping[str, ManagedResource],
        runtime: EffectsRuntime,
        authority: Callable[[], Authority | None],
        time_ns: Callable[[], int] = time.time_ns,
    ) -> None:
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
        self._runtime.run(partial(release, self._resource(request.resource), self._authority(), request.owner), reply)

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
            await resource.open()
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
    await resource.open()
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
