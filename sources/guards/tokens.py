"""How a scope's token reaches a guard, and how it is compared there."""

import os
from collections.abc import Sequence
from typing import Any
from urllib.parse import quote
from uuid import UUID

from ...base.errors import StaleLeader, TokenMissing, WrongCluster
from ...base.token import FencingToken
from ...leases.state.token import ScopeToken
from ...resources.common.ledger.records import StoredFence, check_fence

VARIABLES = ("FENCEPOST_FENCING_CLUSTER", "FENCEPOST_FENCING_SCOPE", "FENCEPOST_FENCING_TOKEN")


def token_fields(token: ScopeToken) -> tuple[str, str, str]:
    """The token's cluster, scope and ``incarnation.index``. Raises ``TypeError`` or ``ValueError`` if it is invalid."""
    if not isinstance(token, ScopeToken):
        raise TypeError(f"a guard takes a scope's token, such as leader.token, not a {type(token).__name__}")
    if not token.cluster or not token.scope:
        raise ValueError(f"{token!r} lacks a cluster or a scope")
    if not all(type(number) is int and 0 < number < 1 << 63 for number in (token.incarnation, token.index)):
        raise ValueError(f"the numbers of token {token} must be integers from 1 to 2**63 - 1")
    return token.cluster, token.scope, str(token)


def check_scope(token: ScopeToken, row: Sequence[Any] | None) -> bool:
    """:func:`check_fence` against a stored cluster, incarnation and index."""
    if row is None:
        return True
    stored = StoredFence(token.scope, row[0], FencingToken(int(row[1]), int(row[2])), "")
    try:
        return check_fence(token.scope, stored, token.cluster, FencingToken(token.incarnation, token.index), "")
    except StaleLeader:
        raise StaleLeader(
            f"token {token} of scope {token.scope!r} is stale: the resource has accepted {stored.token}",
            next_step="stop this work and campaign again",
        ) from None
    except WrongCluster:
        raise WrongCluster(
            f"the fence of scope {token.scope!r} belongs to cluster {stored.cluster!r}, not to {token.cluster!r}",
            next_step="stop that cluster's holders permanently, then delete the scope's fence from the resource",
        ) from None


def environment_token() -> ScopeToken:
    """The token that ``fencepost lead`` or ``fencepost lock`` gave this process. Raises :class:`TokenMissing`."""
    if missing := [name for name in VARIABLES if not os.environ.get(name)]:
        raise TokenMissing(f"{missing[-1]} is not set", next_step="fencepost lead SCOPE -- COMMAND")
    return ScopeToken.parse(*(os.environ[name] for name in VARIABLES))


def etcd_token(cluster_id: int | str, election: str, create_revision: int | str, *, incarnation: int = 1) -> ScopeToken:
    """The token of the winner of an election or lock in etcd. Raises ``ValueError``.

    ``cluster_id`` is that of any response header. ``election`` is the name that all candidates share, and
    ``create_revision`` that of the winner's key. Raise ``incarnation`` after restoring etcd, which lowers revisions.
    """
    # The prefix cannot clash with the id of a fencepost cluster, because those ids never contain a colon.
    token = ScopeToken(f"etcd:{int(str(cluster_id))}", election, incarnation, int(str(create_revision)))
    token_fields(token)
    return token


def proxy_headers(token: ScopeToken, operation_id: str | UUID) -> dict[str, str]:
    """The headers of a request to ``fencepost proxy``. Keep ``operation_id`` across retries and holders."""
    cluster, scope, numbers = token_fields(token)
    return {
        "X-Fencepost-Cluster": cluster,
        "X-Fencepost-Scope": quote(scope),
        "X-Fencepost-Token": numbers,
        "Idempotency-Key": str(operation_id),
    }
