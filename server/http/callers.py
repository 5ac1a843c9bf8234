"""Identifies callers, and rejects strangers and other sites' pages. The access gate checks rights."""

from typing import cast

from starlette.types import Scope

from ...base.principal import TOKEN_PREFIX, Unauthenticated
from ...transport.door import is_loopback_host
from ...transport.http.browsers import require_own_host, require_same_origin
from ...transport.http.messages import CONNECTION
from ..config.doors import door_of
from .backend import Backend, Session

_PROXY_HEADERS = frozenset({b"forwarded", b"x-forwarded-for", b"x-real-ip"})


class Callers:
    def __init__(self, backend: Backend, *, trust_all: bool) -> None:
        """With ``trust_all``, every caller is admitted, because the host application does the authentication."""
        configuration = backend.node.configuration
        self._backend = backend
        self._trust_all = trust_all
        self._door, self._listen = door_of(configuration, "http"), configuration.node.http

    def session(self, scope: Scope, headers: dict[bytes, bytes]) -> Session:
        """Raises :class:`Unauthenticated`, :class:`PermissionDenied`, or what the gate raises."""
        connection, gate = scope.get(CONNECTION), self._backend.node.gate
        certificate = connection and connection.socket.get_extra_info("certificate")
        token = self._token(headers[b"authorization"]) if b"authorization" in headers else ""
        if not token:
            # A browser attaches certificates and cookies to requests from any site, so check the origin. Requests with
            # an access token are exempt, because a browser never adds a token by itself.
            require_same_origin(headers)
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
        if (self._trust_all and not token.startswith(TOKEN_PREFIX)) or (
            self._door.insecure and scheme.lower() == "basic"
        ):
            return ""  # The header is meant for the host application or a reverse proxy.
        if not token:
            raise Unauthenticated("the Authorization header must be: Bearer TOKEN")
        return token

    def _admit_anonymous(self, scope: Scope, headers: dict[bytes, bytes]) -> None:
        if self._trust_all:
            return
        door, client, server = self._door, scope.get("client"), scope.get("server")
        if door.asks_everyone:
            raise Unauthenticated("this cluster requires a credential", next_step=door.for_strangers)
        if not door.insecure and (refusal := self._refusal(scope, headers)):
            raise refusal.with_traceback(None)
        if any(end and is_loopback_host(end[0]) for end in (client, server)):
            require_own_host(headers, self._listen)

    def _refusal(self, scope: Scope, headers: dict[bytes, bytes]) -> Unauthenticated | None:
        # A proxy run by the node's user looks like that user, so a request with a proxy's header is a stranger's.
        if not _PROXY_HEADERS.isdisjoint(headers):
            return self._door.stranger()
        if CONNECTION in scope:
            return cast("Unauthenticated | None", scope[CONNECTION].refusal)
        client, server = scope.get("client"), scope.get("server")
        if client and server and server[1] is None:  # No socket is involved: a test calls the application directly.
            return None if is_loopback_host(client[0]) else self._door.stranger()
        return self._door.refusal(client, server)
