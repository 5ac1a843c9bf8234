"""The identity in a verified certificate: the common name, and roles as URIs among the subject alternative names."""

import ssl
from collections.abc import Iterable, Mapping
from typing import Any
from urllib.parse import quote, unquote

from ...base.principal import Certificate

_ROLE = "fencepost:role:"


def certificate_of(decoded: Mapping[str, Any]) -> Certificate:
    """Convert the result of ``getpeercert``."""
    names = [value for part in decoded.get("subject", ()) for key, value in part if key == "commonName"]
    roles = roles_in(value for kind, value in decoded.get("subjectAltName", ()) if kind == "URI")
    serial = decoded["serialNumber"].removeprefix("-")  # Some CAs issue negative serial numbers.
    return Certificate(", ".join(names), serial, roles, ssl.cert_time_to_seconds(decoded["notAfter"]))


def role_uri(role: str) -> str:
    return _ROLE + quote(role, safe=":*")


def roles_in(uris: Iterable[str]) -> tuple[str, ...]:
    return tuple(unquote(uri.removeprefix(_ROLE)) for uri in uris if uri.startswith(_ROLE))
