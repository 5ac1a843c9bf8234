"""How a client verifies the cluster and proves who it is."""

import asyncio
import os
import socket
import time
from codecs import BOM_UTF16_LE
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from msgspec import structs

from ...base.errors import TlsFailed
from ...base.principal import Certificate
from ..address import is_loopback
from ..wire.codec import Hello
from .checks import client_warnings
from .contexts import Files
from .layer import ClientLayer

# These would load structlog, which is slower to import than the whole client.
lazy from ..wire.handshake import LocalNode
lazy from .node import NodeTls

TOKEN_LENGTH_MAX = 1024


class TokenFileUnusable(TlsFailed):
    """The token file cannot be read, or is empty."""


class Credentials:
    """The ``credentials`` of a :class:`Client` or :class:`SyncClient`. Raises :class:`TlsFailed` for unusable files.

    ``ca`` is a PEM file of trusted authorities, and turns on TLS. The client identifies itself with ``cert`` and
    ``key`` (PEM files), or with ``token`` or ``token_file``. Changed files are read again for the next connection.
    Without TLS, a token is sent only to loopback addresses, unless ``insecure`` is set; that never disables
    verification.
    """

    _allow_plain = False
    _on_behalf_of: Certificate | None = None

    def __init__(
        self,
        *,
        ca: Path | str | None = None,
        cert: Path | str | None = None,
        key: Path | str | None = None,
        token: str = "",
        insecure: bool = False,
        token_file: Path | str | None = None,
    ) -> None:
        if key and not cert:
            raise TlsFailed("a key was given without its certificate", next_step="add cert (--cert FILE)")
        if cert and not ca:
            raise TlsFailed("a certificate was given without the cluster's authority", next_step="add ca (--ca FILE)")
        self._token_file = Path(token_file).absolute() if token_file else None
        self._token = _read_token(self._token_file) if self._token_file else _checked(token)
        self._insecure = insecure
        self.ca, self.cert, self.key = (Path(each).absolute() if each else None for each in (ca, cert, key))
        self._files = files = Files(self.ca, self.cert, self.key) if self.ca else None
        if files is not None:
            self._stamp, self._context = files.stamp(), files.context(server=False)

    def expiry_warnings(self) -> list[str]:
        """A sentence for each certificate in ``cert`` and ``ca`` that expires within 30 days."""
        return [] if self._files is None else client_warnings(self._files, time.time())

    def _layer(self, inner: asyncio.Protocol, host: str) -> ClientLayer | None:
        if self._files is None:
            return None
        if (stamp := self._files.stamp()) != self._stamp:
            with suppress(TlsFailed):  # The files may be half replaced; the next connection tries again.
                self._context, self._stamp = self._files.context(server=False), stamp
        return ClientLayer(inner, self._context, host.removesuffix("."))

    def _local_socket(self, address: str) -> socket.socket | None:
        """A connected socket, if the node at ``address`` runs in this process."""
        return None

    def _introduce(self, hello: Hello, address: str, *, encrypted: bool) -> Hello:
        if self._token_file is not None and os.path.isfile(self._token_file):  # A pipe can be read only once.
            with suppress(TlsFailed):  # The file may be half written; the next connection tries again.
                self._token = _read_token(self._token_file)
        if self._token and not (encrypted or self._insecure or is_loopback(address)):
            raise TlsFailed(
                f"the token was not sent, because the connection to {address} would not be encrypted",
                next_step="add ca (--ca FILE), or accept the risk with insecure (--insecure)",
            )
        return structs.replace(hello, token=self._token, on_behalf_of=self._on_behalf_of)


def _checked(token: str) -> str:
    token = token.removeprefix("\ufeff").strip()
    if len(token) > TOKEN_LENGTH_MAX or not (token.isascii() and token.isprintable()):
        raise TlsFailed(f"a token is one line of at most {TOKEN_LENGTH_MAX} ASCII characters")
    return token


def _read_token(path: Path) -> str:
    """Read an access token from a file. Errors omit the path, in case the user passed the token itself as the path."""
    try:
        data = path.read_bytes()
    except OSError as error:
        raise TokenFileUnusable(f"cannot read the token file: {error.strerror}") from None
    # Windows PowerShell redirects output as UTF-16.
    if token := _checked(data.decode("utf-16" if data.startswith(BOM_UTF16_LE) else "utf-8", errors="replace")):
        return token
    raise TokenFileUnusable("the token file is empty")


class NodeCredentials(Credentials):
    """The credentials with which a node connects as a client to node ``to``, or to any node.

    The node acts as itself, or on behalf of a caller whose token or certificate is given. ``local`` connects to
    the node itself, and returns None for any other address. ``forwarder`` is the node, if it forwards requests.
    """

    def __init__(
        self,
        tls: NodeTls | None,
        to: str = "",
        *,
        token: str = "",
        on_behalf_of: Certificate | None = None,
        local: Callable[[str], socket.socket | None] = lambda address: None,
        forwarder: LocalNode | None = None,
    ) -> None:
        # Only a node that accepts plain connections dials without TLS. An attacker who can read that traffic already
        # controls the node, so sending the token adds no risk.
        super().__init__(token=token, insecure=True)
        self._tls = tls
        self._to = to
        self._local = local
        self._forwarder = forwarder
        self._on_behalf_of = on_behalf_of
        self._allow_plain = tls is not None and tls.allow_plain and on_behalf_of is None

    def _layer(self, inner: asyncio.Protocol, host: str) -> ClientLayer | None:
        return None if self._tls is None else self._tls.layer(inner, self._to)

    def _local_socket(self, address: str) -> socket.socket | None:
        return self._local(address)

    def _introduce(self, hello: Hello, address: str, *, encrypted: bool) -> Hello:
        if (node := self._forwarder) is not None:
            hello = structs.replace(
                hello, cluster_id=node.cluster_id, node_id=node.node_id, incarnation=node.incarnation
            )
        return super()._introduce(hello, address, encrypted=encrypted)
