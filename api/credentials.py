"""Tokens and certificates."""

from collections.abc import Sequence

from msgspec import Struct

from ..base.principal import OPERATE, Principal
from ..raft.reports import Consistency
from .method import Query, QueryReply, Timed, change, method


class TokenName(Struct):
    name: str


class TokenRoles(TokenName):
    roles: list[str]


class AccessToken(TokenRoles):
    created_ns: int
    created_by: str


class Serial(Struct):
    serial: str


class RevokedCertificate(Serial):
    revoked_ns: int


class TokenList(QueryReply):
    tokens: list[AccessToken]
    revoked_certificates: list[RevokedCertificate]


@method("token.list", OPERATE, Consistency.LINEARIZABLE)
class ListTokens(Query[TokenList]):
    """List the valid tokens and the revoked certificates."""


@change("token.create", idempotent=True)
class CreateToken(Timed[TokenRoles]):
    """Store the hash of a token that the caller has generated. The node sets `created_by`."""

    name: str
    sha256: str
    roles: Sequence[str]
    created_by: str = ""

    def sent_by(self, principal: Principal) -> None:
        self.created_by = str(principal)


@change("token.revoke", idempotent=False, while_halted=True)
class RevokeToken(Timed[TokenName]):
    """Revoke a token."""

    name: str


@change("cert.revoke", idempotent=True, while_halted=True)
class RevokeCertificate(Timed[Serial]):
    """Revoke a certificate."""

    serial: str
