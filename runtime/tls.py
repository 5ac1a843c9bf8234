"""The ``[tls]`` section of a node's configuration, and what the node reports about it."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ..raft.settings import BOOL, PATH, choice, setting
from ..transport.address import dialable, host_of, is_loopback

if TYPE_CHECKING:
    from ..transport.tls.node import NodeTls
    from .config import NodeConfiguration


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsSettings:
    """TLS for all ports of a node. The files are PEM, and are reloaded when they change."""

    ca: Path | str = setting("ca", PATH, "trusted authorities; with cert and key, turns on TLS", default="")
    cert: Path | str = setting("cert", PATH, "this node's certificate, followed by any intermediates", default="")
    key: Path | str = setting("key", PATH, "its unencrypted private key", default="")
    min_version: str = setting("min_version", choice("1.2", "1.3"), "oldest TLS version accepted", default="1.3")
    allow_plain: bool = setting(
        "allow_plain", BOOL, "also trust plain connections, while a cluster moves to TLS", default=False
    )

    @property
    def enabled(self) -> bool:
        """Whether any TLS setting is given."""
        return self != TlsSettings()

    def problem(self) -> str:
        """Why these settings cannot work, or an empty string. The files are not read."""
        if self.min_version not in ("1.2", "1.3"):
            return 'min_version must be "1.2" or "1.3"'
        missing = [key for key in ("ca", "cert", "key") if not getattr(self, key)]
        return f"TLS needs ca, cert and key; missing: {', '.join(missing)}" if self.enabled and missing else ""


def load_tls(configuration: NodeConfiguration) -> NodeTls | None:
    """Raises :class:`TlsFailed`."""
    from ..transport.tls.contexts import Files
    from ..transport.tls.node import NodeTls

    tls = configuration.tls
    if not tls.enabled:
        return None
    files = Files(*(Path(each).absolute() for each in (tls.ca, tls.cert, tls.key)))
    loaded = NodeTls(configuration.node.id, files, min_version=tls.min_version, allow_plain=tls.allow_plain)
    loaded.hosts = lambda: client_hosts(configuration)
    return loaded


def client_hosts(configuration: NodeConfiguration, dialled: Iterable[str] = ()) -> set[str]:
    """The hosts to which clients are redirected. If the file has only wildcards, those that the peers ``dialled``."""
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


def tls_status(configuration: NodeConfiguration, tls: NodeTls | None) -> dict[str, Any]:
    """The field ``tls`` of a node's status."""
    if tls is None:
        return {"mode": "off", "warnings": plain_warnings(configuration)}
    status = tls.status()
    status["warnings"] += plain_warnings(configuration)
    return {"mode": "optional" if tls.allow_plain else "required", **status}
