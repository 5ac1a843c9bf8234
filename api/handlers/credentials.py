"""The calls that create, list and revoke credentials. The caller generates a token and sends only its hash."""

import re

from ...base.errors import CommandInvalid, NotFound, WrongState
from ...base.principal import PEER, parse_roles, parse_serial
from ...base.replies import Reply
from ...raft.node.apply.cluster import (
    TOKENS_MAX,
    ClusterMachine,
    CreateToken,
    RevokeCertificate,
    RevokeToken,
    encode_change,
)
from .. import credentials as api
from ..method import serves
from .levels import FeatureLevels


class CredentialCalls:
    def __init__(self, cluster: ClusterMachine, levels: FeatureLevels) -> None:
        self._cluster = cluster
        self._levels = levels

    @serves(api.ListTokens)
    def _list(self, request: api.ListTokens) -> api.TokenList:
        tokens, revoked = sorted(self._cluster.state.tokens.items()), self._cluster.state.revoked.items()
        return api.TokenList(
            [api.AccessToken(name, [*each.roles], each.created_ns, each.created_by) for name, each in tokens],
            [api.RevokedCertificate(*each) for each in revoked],
        )

    @serves(api.CreateToken)
    def _create(self, request: api.CreateToken, reply: Reply[api.TokenRoles]) -> None:
        name, sha256 = _checked(request.name), request.sha256
        roles = parse_roles(request.roles)
        if PEER in roles:
            raise CommandInvalid("only a certificate can have the role peer")
        if not re.fullmatch("[0-9a-f]{64}", sha256):
            raise CommandInvalid("sha256 must be 64 hexadecimal digits in lower case")

        def answer(created: bool) -> api.TokenRoles:
            if not created:
                taken = name in self._cluster.state.tokens
                raise WrongState(
                    f"token {name} already exists" if taken else f"a cluster has at most {TOKENS_MAX} tokens",
                    next_step="fencepost token list",
                )
            return api.TokenRoles(name, [*roles])

        change = CreateToken(name, sha256, roles, request.created_by)
        # Reply only after the followers have heard of the commit, because the token may first be used on a follower.
        self._levels.propose(encode_change(change), request.limit_s, self._levels.after_followers(reply), answer)

    @serves(api.RevokeToken)
    def _revoke(self, request: api.RevokeToken, reply: Reply[api.TokenName]) -> None:
        name = _checked(request.name)

        def answer(revoked: bool) -> api.TokenName:
            if not revoked:
                raise NotFound(f"there is no token {name}", next_step="fencepost token list")
            return api.TokenName(name)

        self._levels.propose(encode_change(RevokeToken(name)), request.limit_s, reply, answer)

    @serves(api.RevokeCertificate)
    def _revoke_certificate(self, request: api.RevokeCertificate, reply: Reply[api.Serial]) -> None:
        serial = parse_serial(request.serial)
        self._levels.propose(
            encode_change(RevokeCertificate(serial)), request.limit_s, reply, lambda _: api.Serial(serial)
        )


def _checked(name: str) -> str:
    """Validate a name. The error does not quote the name, because it may be a secret token passed by mistake."""
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}", name):
        raise CommandInvalid("a token's name has 1 to 63 letters, digits, '.', '_' or '-'")
    return name
