"""Loads the certificates that a node's configuration names, and reports the state of TLS."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from pathlib import Path
from typing import TYPE_CHECKING

from ...api.status import Tls
from ...transport.address import dialable, host_of, is_loopback
from .settings import NodeConfiguration

if TYPE_CHECKING:
    from ...transport.tls.node import NodeTls, Revoked


def load_tls(
    configuration: NodeConfiguration, revoked: Revoked, dialled: Callable[[], Iterable[str]] = tuple
) -> NodeTls | None:
    """``dialled`` is as in :func:`client_hosts`. Raises :class:`TlsFailed`."""
    from ...transport.tls.contexts import Files
    from ...transport.tls.node import NodeTls

    tls = configuration.tls
    if not tls.enabled:
        return None
    files = Files(*(Path(each).absolute() for each in (tls.ca, tls.cert, tls.key)))
    return NodeTls(
        configuration.node.id,
        files,
        revoked=revoked,
        hosts=lambda: client_hosts(configuration, dialled()),
        min_version=tls.min_version,
        allow_plain=tls.allow_plain,
    )


def client_hosts(configuration: NodeConfiguration, dialled: Iterable[str] = ()) -> set[str]:
    """The hosts to which clients are redirected when this node leads.

    If the configuration has only wildcard addresses, these are the hosts at which peers have ``dialled`` this node.
    """
    node = configuration.node
    if address := dialable(node.client, node.advertise, node.peer):
        return {host_of(address)}
    return set(map(host_of, dialled))


def exposure_warnings(addresses: Iterable[str]) -> list[str]:
    if exposed := ", ".join(each for each in addresses if each and not is_loopback(each)):
        remedy = "require TLS, or accept this with insecure = true in [node]"
        return [f"plain connections beyond loopback ({exposed}) are neither encrypted nor verified; {remedy}"]
    return []


def plain_warnings(configuration: NodeConfiguration) -> list[str]:
    node, tls = configuration.node, configuration.tls
    if node.insecure or (tls.enabled and not tls.allow_plain):
        return []
    return exposure_warnings((node.peer, node.client, node.http))


def tls_status(configuration: NodeConfiguration, tls: NodeTls | None) -> Tls:
    """The field ``tls`` of a node's status."""
    status = Tls(mode="off") if tls is None else tls.status()
    status.warnings = [*status.warnings, *plain_warnings(configuration)]
    return status
