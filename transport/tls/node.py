"""A node's certificate and trusted authorities: checked when loaded, and reloaded when their files change."""

from __future__ import annotations

import asyncio
import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple
from weakref import WeakSet

from ...raft.core.errors import TlsFailed, TransportError
from ...raft.logs import get_logger
from ...raft.principal import PEER, Certificate
from .certificate import certificate_of, role_uri
from .contexts import Files, authorities_in, explain
from .key_exchange import FALLBACK_CURVE, leads_to_a_curve
from .layer import ClientLayer, TlsLayer

RELOAD_S = 1.0
EXPIRY_WARNING_DAYS = 30
_DAY_S = 86_400
_LOG = get_logger("fencepost.transport")


class _Loaded(NamedTuple):
    server: ssl.SSLContext
    single_curve_server: ssl.SSLContext
    client: ssl.SSLContext
    certificate: Certificate
    authorities: list[Certificate]


class NodeTls:
    """Serves all ports of a node, and is its credential towards other nodes. Raises :class:`TlsFailed`."""

    def __init__(
        self,
        node_id: str,
        files: Files,
        *,
        min_version: str = "1.3",
        allow_plain: bool = False,
        now_s: Callable[[], float] = time.time,
    ) -> None:
        self._node_id = node_id
        self._files = files
        self._min_version = min_version
        self._now_s = now_s
        self.allow_plain = allow_plain
        self.revoked: Callable[[Certificate], bool] = lambda certificate: False
        self.sessions: WeakSet[TlsLayer] = WeakSet()
        self.plain: set[TlsLayer] = set()
        """Connections that were accepted without TLS."""
        self._stamp = files.stamp()
        self._loaded = self._load()
        self._reload_error = ""
        self._warned_s = 0.0
        self._watcher: asyncio.Task[None] | None = None

    def server_context(self, hello: bytes | bytearray) -> ssl.SSLContext:
        return self._loaded.server if leads_to_a_curve(hello) else self._loaded.single_curve_server

    def layer(self, inner: asyncio.Protocol, node_id: str) -> ClientLayer:
        """Nodes know each other by id, whatever their addresses."""
        loaded = self._loaded

        def check(layer: TlsLayer) -> None:
            if loaded is not self._loaded:
                raise TransportError("the certificates were reloaded during the handshake")
            self.check_node(layer.certificate, node_id)
            self.sessions.add(layer)

        return ClientLayer(inner, loaded.client, None, check)

    def check_node(self, certificate: Certificate | None, node_id: str) -> None:
        """Raises :class:`TlsFailed` unless the certificate is that of ``node_id`` or, if that is empty, of any node."""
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
        if self.revoked(certificate):
            raise TlsFailed(
                f"the certificate of {certificate.name!r} is revoked", next_step="fencepost cert renew NODE"
            )

    def _load(self) -> _Loaded:
        files = self._files
        assert files.cert is not None
        server, single_curve = (files.context(server=True, min_version=self._min_version) for _ in range(2))
        single_curve.set_ecdh_curve(FALLBACK_CURVE)
        client = files.context(server=False, min_version=self._min_version)
        client.check_hostname = False
        try:
            certificate = _handshake_with_itself(server, client)
        except ssl.SSLError as error:
            raise explain(error, f"the certificate {files.cert}") from error
        self.check_node(certificate, self._node_id)
        authorities = [*map(certificate_of, server.get_ca_certs()), *map(certificate_of, authorities_in(files.cert))]
        return _Loaded(server, single_curve, client, certificate, list(dict.fromkeys(authorities)))

    def start(self) -> None:
        self._watcher = asyncio.create_task(self._watch(), name="fencepost-certificates")

    async def close(self) -> None:
        if self._watcher is not None:
            self._watcher.cancel()
            await asyncio.wait([self._watcher])

    async def _watch(self) -> None:
        while True:
            if self._now_s() - self._warned_s >= _DAY_S:
                for warning in self._expiry_warnings():
                    self._warned_s = self._now_s()
                    _LOG.warning("certificate_expiring", reason=warning)
            await asyncio.sleep(RELOAD_S)
            await self.reload()
            self.recheck()

    async def reload(self) -> None:
        """Use the files if they have changed. While they are invalid, or half replaced, keep the previous ones."""
        stamp = await asyncio.to_thread(self._files.stamp)
        if stamp == self._stamp and not self._reload_error:
            return
        try:
            loaded = await asyncio.to_thread(self._load)
        except TlsFailed as error:
            if error.message != self._reload_error:
                _LOG.warning("certificates_not_reloaded", reason=error.message, next_step=error.next_step)
            self._reload_error = error.message
            return
        distrusted = set(self._loaded.server.get_ca_certs(True)) - set(loaded.server.get_ca_certs(True))
        self._loaded, self._stamp, self._reload_error = loaded, stamp, ""
        _LOG.info("certificates_reloaded", serial=loaded.certificate.serial, authorities=len(loaded.authorities))
        if distrusted:
            # Before Python 3.13, ssl does not say which authority verified a connection.
            for session in list(self.sessions):
                session.fail(TransportError("an authority is no longer trusted"))

    def recheck(self) -> None:
        """Disconnect whoever has an expired certificate, and nodes with a revoked one."""
        now_s = self._now_s()
        for session in list(self.sessions):
            found = session.certificate
            if found is not None and (found.expires_s < now_s or (PEER in found.roles and self.revoked(found))):
                session.fail(TransportError(f"the certificate of {found.name!r} has expired or is revoked"))

    def _expiry_warnings(self) -> list[str]:
        own = self._loaded.certificate
        remedies = [(own, "its certificate", f"fencepost cert renew {own.name}")]
        remedies += [(each, f"the authority {each.name!r}", "replace it") for each in self._loaded.authorities]
        return [
            f"{what} {f'expires in {days:.1f} days' if days > 0 else 'has expired'}; {remedy}"
            for each, what, remedy in remedies
            if (days := (each.expires_s - self._now_s()) / _DAY_S) < EXPIRY_WARNING_DAYS
        ]

    def status(self) -> dict[str, Any]:
        own, authorities = self._loaded.certificate, self._loaded.authorities
        warnings = self._expiry_warnings()
        if self._reload_error:
            warnings.append(f"still uses its previous certificates: {self._reload_error}")
        return {
            "serial": own.serial,
            "expires_s": own.expires_s,
            "authorities": [each.name for each in authorities],
            "authority_expires_s": min(each.expires_s for each in authorities or [own]),
            "plain_connections": len(self.plain),
            "warnings": warnings,
        }


def _handshake_with_itself(server: ssl.SSLContext, client: ssl.SSLContext) -> Certificate:
    """Verifies the certificate in both directions, as peers will. It is also the only way that ``ssl`` decodes one."""
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    dialling, accepting = client.wrap_bio(down, up), server.wrap_bio(up, down, server_side=True)
    for end in (dialling, accepting) * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return certificate_of(dialling.getpeercert() or {})
