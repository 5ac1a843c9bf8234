"""Who may come in without a credential. Every port of a node, a worker or a proxy follows these two rules."""

import os
from collections.abc import Iterable
from dataclasses import dataclass

from ..base.errors import ConfigurationError
from .address import format_address, is_loopback
from .socket_owner import Endpoint, knows_owners, owner_of

MAKE_A_TOKEN = "have an operator run `fencepost token create NAME --role read --role submit`"
STRANGER = "without a credential, only the user who runs this server is admitted, from its own machine"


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

    def check(self, what: str, hosts: Iterable[str]) -> None:
        """Raise :class:`ConfigurationError` unless the port ``what`` may listen on these hosts."""
        if not (self.asks_everyone or self.insecure or all(is_loopback(format_address(host, 0)) for host in hosts)):
            raise ConfigurationError(
                f"{what} is not opened, because other machines could use it without a credential",
                next_step=self.remedy,
            )

    def admits(self, remote: Endpoint | None, own: Endpoint | None) -> bool:
        """Whether a caller without a credential may use this connection. It takes a few system calls, so ask once."""
        if self.asks_everyone or self.insecure:
            return not self.asks_everyone
        if not (remote and own and is_loopback_host(remote[0])):
            return False
        try:
            if not knows_owners():
                return True
            user = owner_of(remote, own)
        except OSError:
            return False
        return user == os.geteuid() or (self.admits_root and user == 0)


DEFAULT_DOOR = Door()


def is_loopback_host(numeric: str) -> bool:
    """Parsing the address would take half as long again as asking the kernel."""
    return numeric.startswith(("127.", "::ffff:127.")) or numeric == "::1"
