"""Says whom each of a node's three ports admits without a credential."""

from ...transport.door import Door
from .settings import NodeConfiguration

_TLS = "give the node TLS, for which `fencepost cert init` makes the certificates"
_INSECURE = "on a network that you trust, set insecure = true in [node], NodeSettings or Node.single"
_TOKEN = "have an operator run `fencepost token create NAME --role read --role submit`"
_FOR_STRANGERS = {
    "peer": "run all nodes of this machine as one user, or give them TLS",
    "client": f"{_TOKEN}; then add --token-file",
    "http": f"{_TOKEN}; then send Authorization: Bearer TOKEN",
}


def door_of(configuration: NodeConfiguration, port: str) -> Door:
    """The door of the port ``peer``, ``client`` or ``http``."""
    node, tls = configuration.node, configuration.tls
    remedy = "remove allow_plain" if tls.allow_plain else _TLS
    if port == "http":
        remedy = f"set http_require_credential = true, so that callers need a token, or {remedy}"
    return Door(
        asks_everyone=(tls.enabled and not tls.allow_plain) or (port == "http" and node.http_require_credential),
        insecure=node.insecure,
        admits_root=port == "client",
        remedy=f"{remedy}; or, {_INSECURE}",
        for_strangers=_FOR_STRANGERS[port],
    )
