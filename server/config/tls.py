"""Loads the certificates that a node's configuration names."""

from collections.abc import Callable, Iterable
from pathlib import Path

from ...transport.address import dialable, host_of
from .settings import NodeConfiguration
lazy from ...transport.tls.contexts import Files
lazy from ...transport.tls.node import NodeTls, Revoked


def load_tls(
    configuration: NodeConfiguration, revoked: Revoked, dialled: Callable[[], Iterable[str]] = tuple
) -> NodeTls | None:
    """``dialled`` is as in :func:`client_hosts`. Raises :class:`TlsFailed`."""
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
