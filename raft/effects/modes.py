"""The operator requests that read or change a resource's fence: its mode and its owner."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

from ..core.errors import CommandInvalid, FencepostError, ModeUnsupported, NotFound, NotLeader
from ..core.token import token_json
from ..logs import get_logger
from ..ports import OFF, FenceMode, ModalResource, ModeReport, ReleasableResource, Resource
from .authority import Authority
from .runtime import EffectsRuntime

__all__ = ["OFF", "FenceMode", "ModeCalls", "modal", "mode_json", "seen_json"]

_log = get_logger(__name__)


class _Reason(NamedTuple):
    why: str
    instead: str


WHY_NOT = {
    "redis": _Reason(
        "a Redis server runs no code of ours when others write",
        "give the resource's keys to one user: ACL SETUSER others ~... without them; fencepost's alone may write there",
    ),
    "s3": _Reason(
        "an object that somebody else has put holds no fence and no counts: the next command finds it and stops there, "
        "and nothing is left to count in",
        "let the bucket's policy give s3:PutObject and s3:DeleteObject on the object to the role of the nodes alone",
    ),
    "file": _Reason(
        "a file system tells nobody who writes",
        "let the rights of the folder refuse every user but that of the nodes",
    ),
    "http": _Reason(
        "what reaches an API beside this cluster is seen by the API alone",
        "put `fencepost proxy` in front of it and set proxied = true",
    ),
    "python": _Reason(
        "what its functions write to is not known here",
        "have the functions hand their token and operation id on to a place that compares them",
    ),
}
"""By kind: why writes without a token cannot be seen there, and what can be done."""


def modal(resource: Resource) -> ModalResource | None:
    """The resource, if it has modes: some kinds have them only in some configurations."""
    if not isinstance(resource, ModalResource) or resource.mode_seen is None:
        return None
    return resource


def mode_json(report: ModeReport) -> dict[str, Any]:
    return {
        "mode": report.mode.value,
        "since_ns": report.since_ns or None,
        "observed_ns": report.observed_ns or None,
        "unfenced": report.unfenced,
        "would_reject": report.would_reject,
        "last_unfenced_ns": report.last_unfenced_ns or None,
        "guarded": report.guarded,
        "unguarded": report.unguarded,
    }


def seen_json(resource: Resource) -> dict[str, Any] | None:
    """The mode as this process last saw it; None for a resource without modes."""
    try:
        found = modal(resource)
        seen = None if found is None else found.mode_seen
        return None if seen is None else mode_json(seen)
    except Exception:  # A custom resource must not break the status. `resource mode` shows its error.
        return None


class ModeCalls:
    """The calls that read or change a resource's fence: ``resource.mode`` and ``resource.release``."""

    def __init__(
        self,
        resources: Mapping[str, Resource],
        runtime: EffectsRuntime,
        authority: Callable[[], Authority | None],
        time_ns: Callable[[], int] = time.time_ns,
    ) -> None:
        self._resources = resources
        self._runtime = runtime
        self._authority = authority
        self._time_ns = time_ns

    def methods(self) -> dict[str, Callable[[dict[str, Any], Callable[[Any, FencepostError | None], None]], None]]:
        return {"resource.mode": self.mode, "resource.release": self.release}

    def _resource(self, parameters: dict[str, Any]) -> Resource:
        name = str(parameters.get("resource", ""))
        if name not in self._resources:
            raise NotFound(f"this node has no resource {name!r}", next_step="fencepost resource fences")
        return self._resources[name]

    def release(self, parameters: dict[str, Any], reply: Callable[[Any, Any], None]) -> None:
        owner = str(parameters.get("owner") or "")
        self._runtime.run(partial(release, self._resource(parameters), self._authority(), owner), reply)

    def mode(self, parameters: dict[str, Any], reply: Callable[[Any, Any], None]) -> None:
        resource = self._resource(parameters)
        name = str(parameters["resource"])
        found = modal(resource)
        if found is None:
            known = WHY_NOT.get(resource.kind, _Reason("its kind does not say", "fencepost explain MODE_UNSUPPORTED"))
            raise ModeUnsupported(
                f"resource {name!r} is of kind {resource.kind} and has no mode: {known.why}", next_step=known.instead
            )
        wanted = str(parameters.get("mode") or "")
        quiet_ns = int(parameters.get("quiet_ns") or 0)
        authority = self._authority()
        if wanted and wanted not in (FenceMode.OBSERVE.value, FenceMode.ENFORCE.value):
            raise CommandInvalid(f"no mode {wanted!r}", next_step="observe or enforce")
        if wanted and (authority is None or authority.revoked):
            raise NotLeader("only a leader that holds the resource's fence can change its mode", next_step="ask again")

        async def ask() -> dict[str, Any]:
            await resource.open()
            if not wanted or authority is None:
                report = await found.mode()
            else:
                report = await found.set_mode(authority.token, authority.holder, FenceMode(wanted), quiet_ns)
            return {"resource": name, "now_ns": self._time_ns(), **mode_json(report)}

        self._runtime.run(ask, reply)


async def release(resource: Resource, authority: Authority | None, owner: str) -> dict[str, Any]:
    """The answer to ``resource.release``. Without ``owner`` it only reports which other cluster owns the ledger."""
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
        _log.warning("resource released", resource=name, previous_cluster=owner)
    return {
        "resource": name,
        "owner": found and found.cluster,
        "token": found and token_json(found.token),
        "holder": found and found.holder,
        "released": released,
    }
