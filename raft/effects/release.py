"""Transfers the ledger of a deleted cluster to this one.

A ledger is never left without an owner: a surviving node of the old cluster could claim it, find no record of its
operations, and execute them again.
"""

from __future__ import annotations

from typing import Any, Protocol, runtime_checkable

from ...resources.common.ledger import StoredFence
from ..core.errors import CommandInvalid, NotLeader, WrongCluster
from ..core.token import FencingToken, token_json
from ..logs import get_logger
from ..ports import Resource
from .authority import Authority

_log = get_logger(__name__)


@runtime_checkable
class ReleasableResource(Protocol):
    """A resource whose ledger can change owner. Called on the effects loop, after ``open``, without a claim."""

    async def foreign_fence(self) -> StoredFence | None:
        """The stored fence if another cluster owns the ledger, otherwise None. Writes nothing."""

    async def release(self, token: FencingToken, holder: str, owner: str) -> bool:
        """Take the ledger from cluster ``owner``, and return what :func:`check_release` returned.

        One atomic, durable step: delete the resource's operations, lane positions, claims and refusals, then store the
        fence as this cluster's first claim would. The protected data and the fence mode are kept.
        """


def check_release(resource: str, stored: StoredFence | None, cluster: str, owner: str) -> bool:
    """Whether there is a ledger to take from ``owner``. Call it inside the atomic step.

    False for this cluster's own ledger, so a repeated request deletes nothing. Raises :class:`WrongCluster` if a third
    cluster owns it.
    """
    if stored is None or stored.cluster == cluster:
        return False
    if stored.cluster != owner:
        raise WrongCluster(
            f"resource {resource!r} belongs to cluster {stored.cluster!r}, not to {owner!r}; nothing was released",
            next_step=f"check that cluster {stored.cluster!r} is deleted, then: fencepost resource release {resource}",
        )
    return True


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
