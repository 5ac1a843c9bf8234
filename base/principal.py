"""A caller's identity, and what its roles allow."""

import hashlib
import re
from collections.abc import Iterable
from fnmatch import fnmatchcase
from typing import NamedTuple

from .errors import ClientError, CommandInvalid, HandshakeRefused, Outcome

READ, SUBMIT, SCOPE, OPERATE, PEER = "read", "submit", "scope", "operate", "peer"
ADMIN_ROLES = (READ, SUBMIT, SCOPE, OPERATE)
ROLES_MAX = 32
TOKEN_PREFIX = "fpt_"

_ROLE = re.compile(r"read|operate|peer|(submit|scope)(:.{1,200})?")


class Unauthenticated(HandshakeRefused):
    """The credential is missing, unknown or revoked."""

    code = "UNAUTHENTICATED"
    exit_code = 9


class PermissionDenied(ClientError):
    """The caller lacks the right that the message names. Nothing was done."""

    code = "PERMISSION_DENIED"
    outcome = Outcome.REFUSED
    exit_code = 9


class Certificate(NamedTuple):
    """The identity and roles in a verified certificate."""

    name: str
    serial: str
    """The serial number, in hexadecimal."""
    roles: tuple[str, ...]
    expires_s: int = 0
    """When the certificate expires, in Unix time."""


class Principal(NamedTuple):
    """An authenticated caller. It holds no secret."""

    kind: str
    """``certificate``, ``token`` or ``anonymous``."""
    name: str
    roles: tuple[str, ...]
    key: str = ""
    """The certificate's serial number, or the token's hash."""
    via: str = ""
    """The serial number of the peer that forwarded this caller. Revoking that peer revokes this principal too."""

    def __str__(self) -> str:
        return f"{self.kind} {self.name}".strip()

    def may(self, right: str, name: str | None = None) -> bool:
        """Whether the caller has ``right`` for the resource or scope ``name``.

        Without a name, the caller must have the right for all resources or scopes.
        """
        roles = self.roles
        # A peer can write the log directly, so withholding a right from it would protect nothing.
        if right in roles or PEER in roles or f"{right}:*" in roles or (right == READ and OPERATE in roles):
            return True
        return name is not None and any(
            role.startswith(f"{right}:") and fnmatchcase(f"{right}:{name}", role) for role in roles
        )

    def denied(self, right: str, what: str) -> PermissionDenied:
        return PermissionDenied(
            f"{what} needs the right {right!r}; {self} has {', '.join(self.roles) or 'none'}",
            next_step="ask an operator for a token or certificate with that role",
        )


ANONYMOUS = Principal("anonymous", "", ADMIN_ROLES)
"""A caller without a credential, on a port that is configured to trust everyone."""


def parse_roles(roles: Iterable[str]) -> tuple[str, ...]:
    """Validate a list of roles. Raises :class:`CommandInvalid`."""
    unique = tuple(dict.fromkeys(roles))
    choices = "use read, submit, submit:PATTERN, scope, scope:PATTERN or operate"
    for role in unique:
        if not _ROLE.fullmatch(role) or not role.isprintable():
            raise CommandInvalid(f"{role!r} is not a role", next_step=choices)
    if not 0 < len(unique) <= ROLES_MAX:
        raise CommandInvalid(f"give between 1 and {ROLES_MAX} roles", next_step=choices)
    return unique


def parse_serial(serial: str) -> str:
    """A serial number as OpenSSL prints it. Raises :class:`CommandInvalid`."""
    digits = serial.replace(":", "").lower().removeprefix("serial=").removeprefix("0x")
    if not re.fullmatch(r"[0-9a-f]{1,64}", digits):
        raise CommandInvalid("a serial number is hexadecimal", next_step="fencepost cert show FILE")
    digits = f"{int(digits, 16):X}"
    return "0" * (len(digits) % 2) + digits


def make_token(name: str, entropy: bytes) -> str:
    return f"{TOKEN_PREFIX}{name}_{entropy.hex()}"


def token_name(token: str) -> str:
    return token.removeprefix(TOKEN_PREFIX).rpartition("_")[0]


def without_tokens(text: str) -> str:
    return re.sub(rf"{TOKEN_PREFIX}[\w.-]{{1,63}}_[0-9a-f]{{16,}}", "(a token)", text)


def token_hash(token: str) -> str:
    """Hash an access token. A fast hash suffices, because a token has 256 random bits."""
    return hashlib.sha256(token.encode(errors="replace")).hexdigest()
