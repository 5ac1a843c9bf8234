"""Keeps clients from choosing a finite-field key exchange, which takes long enough to stall the loop.

``ssl`` can allow either all groups or a single one. The server therefore reads the ClientHello, and allows all groups
only if OpenSSL would choose an elliptic curve.
"""

from io import BytesIO

FALLBACK_CURVE = "prime256v1"
"""The curve that every TLS 1.3 implementation must support (RFC 8446, section 9.1)."""

_SUPPORTED_GROUPS, _KEY_SHARE = b"\x00\x0a", b"\x00\x33"
_CURVES = {b"\x00\x17", b"\x00\x18", b"\x00\x1d"}
"""P-256, P-384 and X25519. OpenSSL prefers them to any finite field for which the client has sent no key share."""
_FINITE_FIELD = 1
"""The first byte of the two-byte code of every finite-field group."""


def leads_to_a_curve(received: bytes | bytearray) -> bool:
    """Whether OpenSSL would choose an elliptic curve for this ClientHello (RFC 8446, section 4.1.2).

    False if the hello is not complete within the first record.
    """
    try:
        record = _vector(BytesIO(received), 2, skip=3)
        hello = _vector(record, 3, skip=1)
        for width, skip in ((1, 34), (2, 0), (1, 0)):  # Session id, cipher suites, compression methods.
            _vector(hello, width, skip)
        extensions = _entries(hello)
        groups = _vector(extensions[_SUPPORTED_GROUPS], 2)
        shares = _entries(extensions[_KEY_SHARE]) if _KEY_SHARE in extensions else {}
    except EOFError, KeyError:
        return False
    has_curve = not _CURVES.isdisjoint(iter(lambda: groups.read(2), b""))
    return has_curve and all(group[0] != _FINITE_FIELD for group in shares)


def _vector(data: BytesIO, width: int, skip: int = 0) -> BytesIO:
    prefix = data.read(skip + width)[skip:]
    body = data.read(length := int.from_bytes(prefix))
    if (len(prefix), len(body)) != (width, length):
        raise EOFError
    return BytesIO(body)


def _entries(data: BytesIO) -> dict[bytes, BytesIO]:
    entries = _vector(data, 2)
    return {kind: _vector(entries, 2) for kind in iter(lambda: entries.read(2), b"")}
