"""TLS between a socket's transport and a protocol, on ``ssl.MemoryBIO``.

The event loops' own TLS cannot share a port with plain connections or postpone a handshake. It also allocates 256 KiB
for every unauthenticated connection, and drops the alert that tells the other end why it was rejected.
"""

import asyncio
import ssl
from collections.abc import Callable
from contextlib import suppress
from typing import Any, cast

from ...base.errors import Busy, FencepostError, FrameInvalid, TlsFailed, TransportError
from ...base.principal import Certificate
from ..wire.codec import FrameType, decode_body, error_of
from ..wire.framing import FrameDecoder
from .certificate import certificate_of
from .contexts import explain

ALERT_RECORD, HANDSHAKE_RECORD = 21, 22
_RECORD_BYTES = 16 * 1024
_WRITE_BYTES = 256 * 1024
"""A MemoryBIO never shrinks, so large writes pass through it in parts."""


class TlsLayer(asyncio.Protocol, asyncio.Transport):
    """Sits between a socket and the protocol ``inner``, acting as the socket's protocol and as ``inner``'s transport.

    The layer buffers no writes, so flow control passes through. ``get_extra_info`` has ``certificate`` (verified, or
    None) and ``ssl_object`` (None on a plain connection).
    """

    _socket: asyncio.Transport
    _remote_certificate: str

    def __init__(self, inner: asyncio.Protocol) -> None:
        self._inner = inner
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._ssl: ssl.SSLObject | None = None
        self._failure: FencepostError | None = None
        self.established = False
        self.certificate: Certificate | None = None

    def _handshake(self) -> bool:
        """Process what has arrived. Returns whether the handshake is complete."""
        assert self._ssl is not None
        try:
            self._ssl.do_handshake()
            decoded = self._ssl.getpeercert()
            self.certificate = certificate_of(decoded) if decoded else None
            self.established = True
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLError as error:
            self.fail(explain(error, self._remote_certificate))
        self._flush()
        return self.established

    def _decrypt(self) -> None:
        assert self._ssl is not None
        parts: list[bytes] = []
        failure: FencepostError | None = None
        try:
            # Each read returns one whole TLS record, so no decrypted data is left buffered in OpenSSL.
            while self._incoming.pending:
                if not (part := self._ssl.read(_RECORD_BYTES)):
                    raise ssl.SSLZeroReturnError
                parts.append(part)
        except ssl.SSLWantReadError:
            pass
        except ssl.SSLZeroReturnError:
            failure = TransportError("closed by the other end")
        except ssl.SSLError as error:
            failure = explain(error, self._remote_certificate)
        if parts:
            self._inner.data_received(b"".join(parts))
        if failure is not None:
            self.fail(failure)

    def _flush(self) -> None:
        if (data := self._outgoing.read()) and not self._socket.is_closing():
            self._socket.write(data)

    def fail(self, error: FencepostError) -> None:
        """Send OpenSSL's alert, if any, and disconnect. ``inner.connection_lost`` receives ``error``."""
        self._failure = self._failure or error
        self._flush()
        self._socket.abort()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = cast(asyncio.Transport, transport)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        self._inner = cast(asyncio.Protocol, protocol)

    def pause_writing(self) -> None:
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        self._inner.resume_writing()

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._socket.is_closing():
            return
        if self._ssl is None:
            self._socket.write(data)
        elif len(data) > _WRITE_BYTES:
            view = memoryview(data)
            for start in range(0, len(view), _WRITE_BYTES):
                self.write(view[start : start + _WRITE_BYTES])
        elif self.established and data:
            try:
                self._ssl.write(data)
            except ssl.SSLError as error:
                self.fail(explain(error, self._remote_certificate))
            else:
                self._socket.write(self._outgoing.read())

    def close(self) -> None:
        if self._ssl is not None and self.established:
            with suppress(ssl.SSLError):  # Send close_notify without waiting for the reply.
                self._ssl.unwrap()
            self._flush()
        self._socket.close()

    def abort(self) -> None:
        self._socket.abort()

    def is_closing(self) -> bool:
        return self._socket.is_closing()

    def pause_reading(self) -> None:
        self._socket.pause_reading()

    def resume_reading(self) -> None:
        self._socket.resume_reading()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._socket.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        return self._socket.get_write_buffer_size()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "certificate":
            return self.certificate
        return self._ssl if name == "ssl_object" else self._socket.get_extra_info(name, default)


class ClientLayer(TlsLayer):
    """The client side of TLS. ``inner`` is connected, and can send, only after the server has passed ``check``."""

    _remote_certificate = "the node's certificate"

    def __init__(
        self,
        inner: asyncio.Protocol,
        context: ssl.SSLContext,
        host: str | None,
        check: Callable[[TlsLayer], None] = lambda layer: None,
    ) -> None:
        super().__init__(inner)
        self._ssl = context.wrap_bio(self._incoming, self._outgoing, server_hostname=host)
        self._check = check
        self.server_speaks_tls = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        self._handshake()

    def data_received(self, data: bytes) -> None:
        self._incoming.write(data)
        if not self.established:
            if not self.server_speaks_tls and data[0] not in (ALERT_RECORD, HANDSHAKE_RECORD):
                self.fail(_plain_reply(data))
                return
            self.server_speaks_tls = True
            if not self._handshake():
                return
            try:
                self._check(self)
            except TransportError as error:
                self.fail(error)
                return
            self._inner.connection_made(self)
        self._decrypt()

    def connection_lost(self, exc: Exception | None) -> None:
        if not self.server_speaks_tls:
            exc = TransportError("closed without answering the TLS hello; the node may be too old for TLS")
        self._inner.connection_lost(self._failure or exc)


def _plain_reply(data: bytes) -> FencepostError:
    """The error for a plaintext reply to a TLS hello.

    The reply is unauthenticated, so its text is ignored, and so is any error code except BUSY.
    """
    with suppress(FrameInvalid):
        for frame in FrameDecoder().feed(data):
            if frame.type == FrameType.REFUSE and isinstance(error_of(decode_body(*frame)), Busy):
                return Busy("too many connections", next_step="use fewer connections; the node's log names the limit")
    return TlsFailed(
        "the other end does not use TLS", next_step="add [tls] to the node's file, or connect without ca and cert"
    )
