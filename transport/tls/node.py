"""A node's certificate and trusted CAs. They are checked when loaded, and reloaded when their files change."""

import asyncio
import ssl
import time
from collections.abc import Callable, Collection
from typing import NamedTuple
from weakref import WeakSet

from ...api.status import Tls
from ...base.errors import TlsFailed, TransportError
from ...base.logs import get_logger
from ...base.principal import PEER, Certificate, Principal
from .certificate import role_uri
from .checks import DAY_S, authorities_of, chain_warnings, expiry_warning, handshake_in_memory
from .contexts import WRONG_HOST_CODES, Files, explain
from .layer import ClientLayer, TlsLayer

RELOAD_S = 1.0
OVERDUE_S, OVERDUE_SHARE = 7 * DAY_S, 0.2
"""A renewal is overdue in the last week before the expiry. A short-lived certificate is always in its last week, so it
must also be in this last share of the time that it had left when it was loaded.
"""
_LOG = get_logger("fencepost.transport")


class _Loaded(NamedTuple):
    server: ssl.SSLContext
    client: ssl.SSLContext
    host_checker: ssl.SSLContext
    """Like ``client``, but verifies the host name, as clients do."""
    certificate: Certificate
    authorities: list[Certificate]
    valid_hosts: dict[str, bool]
    """Whether the certificate is valid for each host that has been checked."""


Revoked = Callable[[Certificate], bool]


def never_revoked(certificate: Certificate) -> bool:
    """For a check of the files alone, without a node's log."""
    return False


class NodeTls:
    """A node's TLS state, used for all its ports and for connections to other nodes. Raises :class:`TlsFailed`."""

    def __init__(
        self,
        node_id: str,
        files: Files,
        *,
        revoked: Revoked,
        hosts: Callable[[], Collection[str]] = tuple,
        min_version: str = "1.3",
        allow_plain: bool = False,
        now_s: Callable[[], float] = time.time,
    ) -> None:
        """The constructor does not call ``revoked``, because a node loads its certificate before it reads its log."""
        self._node_id = node_id
        self._files = files
        self._min_version = min_version
        self._now_s = now_s
        self.allow_plain = allow_plain
        self.revoked = revoked
        self.hosts = hosts
        """The hosts to which clients are redirected when this node leads."""
        self.sessions: WeakSet[TlsLayer] = WeakSet()
        self.plain: set[TlsLayer] = set()
        """Connections that were accepted without TLS."""
        self._stamp = files.stamp()
        self._loaded, self._loaded_s = self._load(never_revoked), now_s()
        self._reload_error = ""
        self._warned: dict[str, float] = {}
        """When each kind of warning was last logged."""
        self._watcher: asyncio.Task[None] | None = None

    def server_context(self) -> ssl.SSLContext:
        return self._loaded.server

    def layer(self, inner: asyncio.Protocol, node_id: str) -> ClientLayer:
        """A TLS layer for dialling a node. The certificate is checked against the node id, not against the address."""
        loaded = self._loaded

        def check(layer: TlsLayer) -> None:
            if loaded is not self._loaded:
                raise TransportError("the certificates were reloaded during the handshake")
            self.check_node(layer.certificate, node_id)
            self.sessions.add(layer)

        return ClientLayer(inner, loaded.client, None, check)

    @property
    def certificate(self) -> Certificate:
        return self._loaded.certificate

    def own_principal(self) -> Principal:
        """The node as a caller of its own port. It has no serial number, so no revocation applies to it."""
        return Principal("certificate", self._node_id, (PEER,))

    def check_node(self, certificate: Certificate | None, node_id: str) -> None:
        """Raises :class:`TlsFailed` unless the certificate is that of ``node_id`` or, if that is empty, of any node."""
        self._check_node(certificate, node_id, self.revoked)

    def _check_node(self, certificate: Certificate | None, node_id: str, revoked: Revoked) -> None:
        next_step = f"fencepost cert issue {node_id[:64] or 'NODE'} --role peer --host HOST"
        if certificate is None:
            raise TlsFailed("a peer must present a certificate", next_step=next_step)
        if PEER not in certificate.roles:
            raise TlsFailed(
                f"the certificate of {certificate.name!r} lacks the role peer",
                next_step=f"add the alternative name URI:{role_uri(PEER)}, or:  {next_step}",
            )
        if node_id and certificate.name != node_id:
            raise TlsFailed(
                f"the certificate belongs to node {certificate.name!r}, not to {node_id[:64]!r}",
                next_step="its common name must be the node id; check tls.cert, node.id and the peer addresses",
            )
        if revoked(certificate):
            raise TlsFailed(
                f"the certificate of {certificate.name!r} is revoked", next_step="fencepost cert renew NODE"
            )

    def _load(self, revoked: Revoked) -> _Loaded:
        files = self._files
        assert files.cert is not None
        server = files.context(server=True, min_version=self._min_version)
        client, host_checker = (files.context(server=False, min_version=self._min_version) for _ in range(2))
        client.check_hostname = False
        try:
            certificate = handshake_in_memory(server, client)
        except ssl.SSLError as error:
            raise explain(error, f"the certificate {files.cert}") from error
        self._check_node(certificate, self._node_id, revoked)
        return _Loaded(server, client, host_checker, certificate, authorities_of(files), {})

    def start(self) -> None:
        self._watcher = asyncio.create_task(self._watch(), name="fencepost-certificates")

    async def close(self) -> None:
        if self._watcher is not None:
            self._watcher.cancel()
            await asyncio.wait([self._watcher])

    async def _watch(self) -> None:
        while True:
            self.log_warnings()
            await asyncio.sleep(RELOAD_S)
            await self.reload()
            self.recheck()

    def log_warnings(self) -> None:
        """Log each kind of warning at most once a day."""
        now_s = self._now_s()
        for event, warnings in (
            ("certificate_expiring", self._expiry_warnings),
            ("client_certificate_expiring", self._client_warnings),
            ("certificate_lacks_host", self._host_warnings),
        ):
            if now_s - self._warned.get(event, 0) >= DAY_S:
                for warning in warnings():
                    self._warned[event] = now_s
                    _LOG.warning(event, reason=warning)

    async def reload(self) -> None:
        """Reload the certificate files if they have changed.

        If they are invalid or half replaced, keep the old ones.
        """
        stamp = await asyncio.to_thread(self._files.stamp)
        if stamp == self._stamp and not self._reload_error:
            return
        try:
            loaded = await asyncio.to_thread(self._load, self.revoked)
        except TlsFailed as error:
            if error.message != self._reload_error:
                _LOG.warning("certificates_not_reloaded", reason=error.message, next_step=error.next_step)
            self._reload_error = error.message
            return
        distrusted = set(self._loaded.server.get_ca_certs(True)) - set(loaded.server.get_ca_certs(True))
        self._loaded, self._loaded_s, self._stamp, self._reload_error = loaded, self._now_s(), stamp, ""
        _LOG.info("certificates_reloaded", serial=loaded.certificate.serial, authorities=len(loaded.authorities))
        if distrusted:
            # All TLS connections are closed. Those whose authority is still trusted connect again.
            for session in list(self.sessions):
                session.fail(TransportError("an authority is no longer trusted"))

    def recheck(self) -> None:
        """Close connections whose certificate has expired, and connections of nodes whose certificate is revoked."""
        now_s = self._now_s()
        for session in list(self.sessions):
            found = session.certificate
            if found is not None and (found.expires_s < now_s or (PEER in found.roles and self.revoked(found))):
                session.fail(TransportError(f"the certificate of {found.name!r} has expired or is revoked"))

    def _expiry_warnings(self) -> list[str]:
        return chain_warnings(self._loaded.certificate, self._loaded.authorities, self._now_s())

    def _client_warnings(self) -> list[str]:
        """Expiry warnings for the certificates of connected clients, since client programs do not check their own."""
        connected = {session.certificate for session in self.sessions}
        return [
            warning
            for each in connected
            if each is not None and PEER not in each.roles
            for warning in expiry_warning(each, f"the certificate of {each.name!r}", "renew it", self._now_s())
        ]

    def _host_warnings(self) -> list[str]:
        """Warnings for host names that clients use but that this node's certificate does not cover.

        Nodes verify each other by id, so a missing host name would otherwise go unnoticed until this node leads.
        """
        return [
            f"its certificate is not valid for {host}, so clients will refuse this node when it leads; "
            f"fencepost cert renew {self._node_id} --host {host}"
            for host in sorted(self.hosts())
            if not self.is_valid_for(host)
        ]

    def is_valid_for(self, host: str) -> bool:
        loaded = self._loaded
        if host not in loaded.valid_hosts:
            try:
                handshake_in_memory(loaded.server, loaded.host_checker, host.removesuffix("."))
                loaded.valid_hosts[host] = True
            except ssl.SSLError as error:  # Other failures, such as expiry, have their own warnings.
                loaded.valid_hosts[host] = getattr(error, "verify_code", 0) not in WRONG_HOST_CODES
            except ValueError, TypeError:  # The host is not a valid host name.
                loaded.valid_hosts[host] = False
        return loaded.valid_hosts[host]

    def status(self) -> Tls:
        own, authorities = self._loaded.certificate, self._loaded.authorities
        warnings = self._expiry_warnings() + self._host_warnings()
        if self._reload_error:
            warnings.append(f"still uses its previous certificates: {self._reload_error}")
        first_s = min(each.expires_s for each in (own, *authorities))
        overdue_s = min(OVERDUE_S, OVERDUE_SHARE * max(first_s - self._loaded_s, 0))
        return Tls(
            mode="optional" if self.allow_plain else "required",
            serial=own.serial,
            expires_s=own.expires_s,
            authorities=[each.name for each in authorities],
            authority_expires_s=min(each.expires_s for each in authorities or [own]),
            plain_connections=len(self.plain),
            warnings=warnings,
            expires_soon=first_s - self._now_s() <= overdue_s,
        )
