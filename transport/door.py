"""Who may come in without a credential. Every port of a node, a worker or a proxy follows these two rules."""

import os
import sys
from collections.abc import Iterable
from dataclasses import dataclass

from ..base.errors import ConfigurationError
from ..base.principal import Unauthenticated
from .address import format_address, is_loopback
from .socket_owner import Endpoint, overflow_user, owner_of

_STRANGER = "without a credential, only the user who runs this server is admitted, from its own machine"
_LET_IT_ASK = "allow the server enough open files, and netlink sockets (AF_NETLINK in RestrictAddressFamilies)"


def port_name(kind: str, address: str) -> str:
    return f"the {kind} port {address}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Door:
    """The settings of one port."""

    asks_everyone: bool = False
    """Whether TLS or a secret is required of every caller."""
    insecure: bool = False
    admits_root: bool = False
    """Root may come in too, for ``sudo``. Never on a port that a reverse proxy can call, as those often run as root."""
    remedy: str = ""
    """How to give this port TLS or a secret."""
    for_strangers: str = ""
    """How another user gets in, if there is an easier way than ``remedy``."""

    def check(self, what: str, hosts: Iterable[str]) -> None:
        """Raise :class:`ConfigurationError` unless the port ``what`` may listen on these hosts."""
        if not (self.asks_everyone or self.insecure or all(is_loopback(format_address(host, 0)) for host in hosts)):
            raise ConfigurationError(
                f"{what} is not opened, because other machines could use it without a credential",
                next_step=self.remedy,
            )

    def refusal(self, remote: Endpoint | None, own: Endpoint | None) -> Unauthenticated | None:
        """Why this connection needs a credential, or None if it needs none. It takes system calls, so ask once."""
        if self.insecure and not self.asks_everyone:
            return None
        if self.asks_everyone or not (remote and own and is_loopback_host(remote[0])):
            return self.stranger()
        if sys.platform != "linux":
            return None
        try:
            user = owner_of(remote, own)
            if user == os.geteuid() == overflow_user():
                cause = f"its user namespace shows all unmapped users as {user}, which is its own id too"
                return _cannot_tell(cause, "run the server as a user that the namespace maps to another id")
        except OSError as error:
            return _cannot_tell(str(error), _LET_IT_ASK)
        return None if user == os.geteuid() or (self.admits_root and user == 0) else self.stranger()

    def stranger(self) -> Unauthenticated:
        return Unauthenticated(_STRANGER, next_step=self.for_strangers or self.remedy)


DEFAULT_DOOR = Door()


def _cannot_tell(cause: str, step: str) -> Unauthenticated:
    """The usual remedy would fail here, because no operator can get in to make a token."""
    message = f"the server cannot tell which user calls it ({cause}), so it admits nobody without a credential"
    return Unauthenticated(message, next_step=f"{step}; or give it TLS or a secret")


def is_loopback_host(numeric: str) -> bool:
    """Parsing the address would take half as long again as asking the kernel."""
    return numeric.startswith(("127.", "::ffff:127.")) or numeric == "::1"
