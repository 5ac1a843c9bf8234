"""The records of a fenced resource, and the token comparison that every resource makes.

A resource must call :func:`check_fence` *inside* the atomic step that also deduplicates and applies.
"""

from typing import NamedTuple

from ....base.errors import DuplicateGeneration, Outcome, ResourceUnavailable, StaleLeader, WrongCluster
from ....base.logs import get_logger
from ....base.token import FencingToken
from ....outbox.resource import StoredFence as StoredFence

_log = get_logger(__name__)


class ClaimRecord(NamedTuple):
    """A claim that raised the fence. Commands applied later have at least this token."""

    sequence: int
    resource: str
    token: FencingToken
    holder: str
    accepted_before: int
    """The sequence number of the last command applied before the claim, or 0."""
    claimed_ns: int


class AcceptedOperation(NamedTuple):
    """The ledger's record of an applied command."""

    accepted: int
    """A sequence number that increases across all resources of a ledger."""
    resource: str
    operation_id: str
    effect: str
    lane: str
    log_index: int
    token: FencingToken
    holder: str
    attempt: int
    digest: bytes
    result: bytes
    applied_ns: int


class Refusal(NamedTuple):
    """A batch that the fence refused. None of it was applied."""

    sequence: int
    resource: str
    refused_ns: int
    token: FencingToken
    holder: str
    stored: FencingToken
    stored_holder: str
    operations: list[str]
    """Operation ids of the batch; empty when a claim was refused."""
    reason: str
    """The code of the error, such as STALE_LEADER or DUPLICATE_GENERATION."""


class Ledger(NamedTuple):
    """Everything a ledger holds about what it accepted and refused."""

    fences: list[StoredFence]
    claims: list[ClaimRecord]
    operations: list[AcceptedOperation]
    refusals: list[Refusal]


def check_fence(resource: str, stored: StoredFence | None, cluster: str, token: FencingToken, holder: str) -> bool:
    """Return True if ``token`` raises the fence, and False if it equals the fence.

    Raises :class:`WrongCluster`, :class:`StaleLeader` or :class:`DuplicateGeneration`. Call it before deduplicating, so
    that a deposed leader is refused even for a finished operation.
    """
    if stored is None:
        return True
    if stored.cluster != cluster:
        # Terms of different clusters are not comparable.
        raise WrongCluster(
            f"resource {resource!r} belongs to cluster {stored.cluster!r}, and this node to {cluster!r}",
            next_step="give this cluster a ledger or a resource name of its own; "
            f"if the other cluster is deleted: fencepost resource release {resource}",
        )
    if token > stored.token:
        return True
    if token < stored.token:
        refusal = f"resource {resource!r} refuses token {token} of {holder}"
        accepted = f"it has accepted {stored.token} of {stored.holder}"
        if stored.token.incarnation > token.incarnation:
            accepted += ", so a restored copy of this cluster has used the resource"
        raise stale_leader(f"{refusal}: {accepted}", token, stored.token)
    if holder != stored.holder:
        # Two nodes hold the same token. That means a double vote, or two nodes running on copies of one directory.
        raise DuplicateGeneration(
            f"resource {resource!r} refuses token {token} of {holder}: {stored.holder} presented the same token",
            next_step="stop both nodes and compare their data directories: one of them may be a copy",
        )
    return False


def stale_leader(message: str, token: FencingToken, fence_token: FencingToken) -> StaleLeader:
    """The error for a resource that refuses ``token``, because it has accepted ``fence_token``."""
    next_step = "none needed: a newer leader is active and this one steps down"
    if fence_token.incarnation > token.incarnation:
        next_step = (
            "if the restored copy replaces this cluster, stop this cluster; otherwise stop the copy, and see how to "
            f"move this cluster past incarnation {fence_token.incarnation}: fencepost check health"
        )
    error = StaleLeader(message, next_step=next_step)
    error.fence_token = fence_token
    return error


def check_kept(resource: str, stored: StoredFence | None, claimed: FencingToken | None) -> None:
    """Raise :class:`ResourceUnavailable` if a restored or recreated resource has lost the ``claimed`` token."""
    if claimed is None or (stored is not None and stored.token >= claimed):
        return
    remembers = "no token at all" if stored is None else f"token {stored.token}"
    raise ResourceUnavailable(
        f"resource {resource!r} remembers {remembers}, and had accepted {claimed}: it was restored to an earlier state",
        next_step="none needed: it is claimed again before use",
        outcome=Outcome.RETRY,
    )


def check_release(resource: str, stored: StoredFence | None, cluster: str, owner: str) -> bool:
    """Whether the ledger belongs to the cluster ``owner``, so that this cluster may take it over.

    Call this inside the transaction that replaces the ledger. It returns False if this cluster already owns the ledger,
    so a repeated request deletes nothing. Raises :class:`WrongCluster` if a third cluster owns the ledger.
    """
    if stored is None or stored.cluster == cluster:
        return False
    if stored.cluster != owner:
        raise WrongCluster(
            f"resource {resource!r} belongs to cluster {stored.cluster!r}, not to {owner!r}; nothing was released",
            next_step=f"check that cluster {stored.cluster!r} is deleted, then: fencepost resource release {resource}",
        )
    return True


def log_refusal(resource: str, code: str, token: FencingToken, operations: int) -> None:
    _log.warning("refused at the fence", resource=resource, code=code, token=str(token), operations=operations)
