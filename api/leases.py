"""The calls of a lease's holder.

A client has one *session*, identified by a random secret, and gives each of its leases a number. A repeated call names
the same lease, so repeating is harmless. The log holds only a hash of the secret, so no other client can renew or
release those leases.
"""

from collections.abc import Iterable, Mapping
from typing import Annotated

from msgspec import Meta, Struct

from ..base.principal import SCOPE
from ..leases.state.protocol import BATCH_MAX, CHECKPOINT_BYTES_MAX, Number, Report, TtlMs, lease_key, session_hash
from ..leases.state.state import Lease
from .method import Empty, Request, method


class Reports(Struct):
    leases: list[Report]


class News(Struct):
    leases: list[int]


class SessionRequest[R](Request[R]):
    session: Annotated[bytes, Meta(min_length=16, max_length=64)]

    def numbers(self) -> Iterable[int]:
        return ()

    def scopes(self, leases: Mapping[bytes, Lease]) -> list[str]:
        """The scopes of the named leases. The caller needs the right to each scope, even if it knows the secret."""
        session = session_hash(self.session)
        return [lease.scope for number in self.numbers() if (lease := leases.get(lease_key(session, number)))]


@method("lease.grant", SCOPE, audited=True, by_scope=True, while_halted=False, while_held=False)
class GrantLeases(SessionRequest[Reports]):
    """Request leases. Each item is (lease number, scope, TTL, holder, whether to queue if the scope is held)."""

    leases: Annotated[list[tuple[Number, str, TtlMs, str, bool]], Meta(max_length=BATCH_MAX)]

    def numbers(self) -> Iterable[int]:
        return (lease[0] for lease in self.leases)

    def scopes(self, leases: Mapping[bytes, Lease]) -> list[str]:
        # Reusing a lease number renews the existing lease, whichever scope the request names. So the caller also needs
        # the right to the existing lease's scope.
        return [lease[1] for lease in self.leases] + super().scopes(leases)


# A renewal writes nothing, but it tells a waiter its token, and promises a holder that the scope is still its own. A
# halted log cannot promise that, because a newer copy may have given the scope away.
@method("lease.keep_alive", SCOPE, by_scope=True, while_halted=False, while_held=False)
class RenewLeases(SessionRequest[Reports]):
    """Renew leases. Each item is a lease number and the token that the client has for that lease.

    The reply lists only the leases whose state differs from what the client knows.
    """

    leases: Annotated[list[tuple[Number, str]], Meta(max_length=BATCH_MAX)]

    def numbers(self) -> Iterable[int]:
        return (lease[0] for lease in self.leases)


@method("lease.revoke", SCOPE, audited=True, by_scope=True)
class RevokeLeases(SessionRequest[Empty]):
    """Release leases. A lease that is still waiting for its scope is removed from the queue."""

    leases: Annotated[list[Number], Meta(max_length=BATCH_MAX)]

    def numbers(self) -> Iterable[int]:
        return self.leases


@method("lease.checkpoint", SCOPE, audited=True, by_scope=True, while_halted=False, while_held=False)
class SaveCheckpoint(SessionRequest[Empty]):
    """Store data for the scope's next holder."""

    lease: Number
    token: Annotated[str, Meta(max_length=40)]
    sequence: Number
    data: Annotated[bytes, Meta(max_length=CHECKPOINT_BYTES_MAX)]

    def numbers(self) -> Iterable[int]:
        return (self.lease,)


@method("lease.wait", SCOPE, by_scope=True)
class WaitForLeases(SessionRequest[News]):
    """Wait up to 30 s for any of the session's leases to change, and reply with the numbers of the changed leases."""
