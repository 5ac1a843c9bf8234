"""The calls of a lease's holder.

A client has one *session*, a random secret, and numbers its leases. Repeating a call is therefore harmless. The log
holds only a hash of the secret, so no other client can renew or release those leases.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Annotated

from msgspec import Meta, Struct

from ..coordination.protocol import BATCH_MAX, CHECKPOINT_BYTES_MAX, Number, Report, TtlMs, lease_key, session_hash
from ..coordination.state import Lease
from ..principal import SCOPE
from .method import Empty, R, Request, method


class Reports(Struct):
    leases: list[Report]


class News(Struct):
    leases: list[int]


class SessionRequest(Request[R]):
    session: Annotated[bytes, Meta(min_length=16, max_length=64)]

    def numbers(self) -> Iterable[int]:
        return ()

    def scopes(self, leases: Mapping[bytes, Lease]) -> list[str]:
        """Knowing the secret is not enough: the caller also needs the right to the scope of each lease."""
        session = session_hash(self.session)
        return [lease.scope for number in self.numbers() if (lease := leases.get(lease_key(session, number)))]


@method("lease.grant", SCOPE, audited=True, by_scope=True)
class GrantLeases(SessionRequest[Reports]):
    """Ask for leases, each with number, scope, TTL, holder, and whether to queue if the scope is held."""

    leases: Annotated[list[tuple[Number, str, TtlMs, str, bool]], Meta(max_length=BATCH_MAX)]

    def numbers(self) -> Iterable[int]:
        return (lease[0] for lease in self.leases)

    def scopes(self, leases: Mapping[bytes, Lease]) -> list[str]:
        # A number that is in use renews that lease, whichever scope the request names.
        return [lease[1] for lease in self.leases] + super().scopes(leases)


@method("lease.keep_alive", SCOPE, by_scope=True)
class RenewLeases(SessionRequest[Reports]):
    """Renew leases, each with its number and the token that the client knows. Only differences are reported."""

    leases: Annotated[list[tuple[Number, str]], Meta(max_length=BATCH_MAX)]

    def numbers(self) -> Iterable[int]:
        return (lease[0] for lease in self.leases)


@method("lease.revoke", SCOPE, audited=True, by_scope=True)
class RevokeLeases(SessionRequest[Empty]):
    """Release leases, or leave their queues."""

    leases: Annotated[list[Number], Meta(max_length=BATCH_MAX)]

    def numbers(self) -> Iterable[int]:
        return self.leases


@method("lease.checkpoint", SCOPE, audited=True, by_scope=True)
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
    """Reply with the numbers of the session's leases that have changed, once there are any or after 30 s."""
