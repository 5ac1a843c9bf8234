"""Identifies callers, and rejects anonymous remote or cross-origin requests. The access gate checks rights."""

from __future__ import annotations

import re
from functools import lru_cache
from ipaddress import ip_address

from starlette.types import Scope

from ...base.principal import TOKEN_PREFIX, PermissionDenied, Unauthenticated
from ...transport.http.messages import CONNECTION
from .backend import Backend, Session

_PROXY_HEADERS = frozenset({b"forwarded", b"x-forwarded-for", b"x-real-ip"})


class Callers:
    def __init__(self, backend: Backend, *, trust_all: bool) -> None:
        """With ``trust_all``, every caller is admitted, because the host application does the authentication."""
        configuration = backend.node.configuration
        self._backend = backend
        self._trust_all = trust_all
        self._insecure = configuration.node.insecure
        self._needs_credentials = configuration.node.http_require_credential or (
            configuration.tls.enabled and not configuration.tls.allow_plain
        )
        self._own_host = _host_of(configuration.node.http.encode())

    def session(self, scope: Scope, headers: dict[bytes, bytes]) -> Session:
        """Raises :class:`Unauthenticated`, :class:`PermissionDenied`, or what the gate raises."""
        connection, gate = scope.get(CONNECTION), self._backend.node.gate
        certificate = connection and connection.socket.get_extra_info("certificate")
        token = self._token(headers[b"authorization"]) if b"authorization" in headers else ""
        if not token:
            # A browser attaches certificates and cookies to requests from any site, so check the origin. Requests with
            # an access token are exempt, because a browser never adds a token by itself.
            _require_same_origin(headers)
            if certificate is None:
                self._admit_anonymous(scope, headers)
        principal = gate.authenticate(certificate, token)
        host, port = scope.get("client") or ("local", 0)
        handler = gate.handler(principal, f"{host}:{port}")
        return Session(self._backend, principal, handler, host, token, None if token else certificate)

    def admit_to_files(self, scope: Scope, headers: dict[bytes, bytes]) -> None:
        """Check access to the status page's static files.

        The files hold no data and include the sign-in form, so they are public if signing in is possible.
        """
        node = self._backend.node
        if node.tls is None and not node.applier.cluster.state.tokens:
            self._admit_anonymous(scope, headers)

    def _token(self, header: bytes) -> str:
        scheme, _, token = header.decode("latin-1").partition(" ")
        token = token.strip() if scheme.lower() == "bearer" else ""
        if (self._trust_all and not token.startswith(TOKEN_PREFIX)) or (self._insecure and scheme.lower() == "basic"):
            return ""  # The header is meant for the host application or a reverse proxy.
        if not token:
            raise Unauthenticated("the Authorization header must be: Bearer TOKEN")
        return token

    def _admit_anonymous(self, scope: Scope, headers: dict[bytes, bytes]) -> None:
        if self._trust_all:
            return
        if self._needs_credentials:
            raise Unauthenticated(
                "this cluster requires a credential",
                next_step="send a client certificate, or Authorization: Bearer TOKEN",
            )
        client, server = scope.get("client") or ("",), scope.get("server") or ("",)
        # Behind a proxy or a published container port, remote callers appear to be local. A proxy that adds no header
        # cannot be detected; operators must then set node.http_require_credential.
        exposed = (CONNECTION in scope and scope[CONNECTION].port.exposed) or not _PROXY_HEADERS.isdisjoint(headers)
        if not self._insecure and (exposed or not _is_loopback(client[0])):
            raise Unauthenticated(
                "beyond loopback, the HTTP API requires a credential",
                next_step="send Authorization: Bearer TOKEN, turn on TLS, or set insecure = true in [node]",
            )
        if _is_loopback(client[0]) or _is_loopback(server[0]):
            # A malicious site can point its own DNS name at this machine (DNS rebinding), but the Host header then
            # reveals it.
            host = _host_of(headers.get(b"host", b"localhost"))
            if not (host in ("localhost", self._own_host) or _is_loopback(host)):
                raise PermissionDenied(
                    f"the Host {host!r} is not this machine", next_step="use localhost or 127.0.0.1, or send a token"
                )


def _require_same_origin(headers: dict[bytes, bytes]) -> None:
    site, origin = headers.get(b"sec-fetch-site"), headers.get(b"origin")
    foreign = origin is not None and origin.partition(b"://")[2].lower() != headers.get(b"host", b"-").lower()
    if site != b"same-origin" and (foreign or site not in (None, b"none")):
        raise PermissionDenied("requests from a page of another origin are refused")


@lru_cache(maxsize=64)
def _host_of(authority: bytes) -> str:
    return re.sub(r":[0-9]*$", "", authority.decode("latin-1")).strip("[]").lower()


@lru_cache(maxsize=256)
def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host.removeprefix("::ffff:")).is_loopback
    except ValueError:
        return False
