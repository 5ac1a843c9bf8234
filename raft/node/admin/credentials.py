"""The calls that create, list and revoke credentials. The caller generates a token and sends only its hash."""

from __future__ import annotations

import re
from typing import Any

from ...core.errors import CommandInvalid, NotFound, WrongState
from ...principal import PEER, parse_roles, parse_serial
from ..apply.cluster import TOKENS_MAX, ClusterMachine, CreateToken, RevokeCertificate, RevokeToken, encode_change
from .calls import AdminCall, Reply
from .levels import FeatureLevels


class CredentialCalls:
    def __init__(self, cluster: ClusterMachine, levels: FeatureLevels) -> None:
        self._cluster = cluster
        self._levels = levels

    def methods(self) -> dict[str, AdminCall]:
        return {"token.create": self._create, "token.revoke": self._revoke, "cert.revoke": self._revoke_certificate}

    def list(self, parameters: dict[str, Any]) -> dict[str, Any]:
        state = self._cluster.state
        return {
            "tokens": [self._shown(name) for name in sorted(state.tokens)],
            "revoked_certificates": [{"serial": serial, "revoked_ns": at} for serial, at in state.revoked.items()],
        }

    def _shown(self, name: str) -> dict[str, Any]:
        token = self._cluster.state.tokens[name]
        return {"name": name, "roles": [*token.roles], "created_ns": token.created_ns, "created_by": token.created_by}

    def _create(self, parameters: dict[str, Any], reply: Reply) -> None:
        """``name``, ``sha256``, ``roles``. Idempotent."""
        name, sha256 = _name(parameters), str(parameters.get("sha256"))
        roles = parse_roles(parameters.get("roles") or ())
        if PEER in roles:
            raise CommandInvalid("only a certificate can have the role peer")
        if not re.fullmatch("[0-9a-f]{64}", sha256):
            raise CommandInvalid("sha256 must be 64 hexadecimal digits in lower case")

        def answer(created: bool) -> dict[str, Any]:
            if not created:
                taken = name in self._cluster.state.tokens
                raise WrongState(
                    f"token {name} already exists" if taken else f"a cluster has at most {TOKENS_MAX} tokens",
                    next_step="fencepost token list",
                )
            return {"name": name, "roles": [*roles]}

        self._levels.require("a token")
        change = CreateToken(name, sha256, roles, str(parameters.get("created_by", "")))
        # The token's first use may be on a follower.
        self._levels.propose(encode_change(change), parameters, self._levels.after_followers(reply), answer)

    def _revoke(self, parameters: dict[str, Any], reply: Reply) -> None:
        name = _name(parameters)

        def answer(revoked: bool) -> dict[str, Any]:
            if not revoked:
                raise NotFound(f"there is no token {name}", next_step="fencepost token list")
            return {"name": name}

        self._levels.require("a token")
        self._levels.propose(encode_change(RevokeToken(name)), parameters, reply, answer)

    def _revoke_certificate(self, parameters: dict[str, Any], reply: Reply) -> None:
        serial = parse_serial(str(parameters.get("serial")))
        self._levels.require("revoking a certificate")
        self._levels.propose(encode_change(RevokeCertificate(serial)), parameters, reply, lambda _: {"serial": serial})


def _name(parameters: dict[str, Any]) -> str:
    """The error does not quote the name, which may be a token given by mistake."""
    name = str(parameters.get("name") or "")
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}", name):
        raise CommandInvalid("a token's name has 1 to 63 letters, digits, '.', '_' or '-'")
    return name
