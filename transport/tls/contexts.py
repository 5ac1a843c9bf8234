"""Builds SSL contexts from PEM files, and explains OpenSSL's errors."""

import os
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple, NoReturn

from ...base.errors import TlsFailed

VERSIONS = {"1.2": ssl.TLSVersion.TLSv1_2, "1.3": ssl.TLSVersion.TLSv1_3}

_UNTRUSTED = "is not signed by a trusted authority", "check that both ends use the same ca file"
_EXPIRED = "has expired", "fencepost cert renew NAME"
_TOO_EARLY = "is not valid yet", "check the clocks of both machines"
_WRONG_USE = "is not valid for this use", "a client needs the key usage clientAuth, a node also serverAuth"
_WRONG_HOST = "is not valid for this host", "use a host that it lists, or:  fencepost cert renew NODE --host HOST"
WRONG_HOST_CODES = (62, 64)
_BY_VERIFY_CODE = {
    **dict.fromkeys((2, 7, 18, 19, 20, 21), _UNTRUSTED),
    9: _TOO_EARLY,
    10: _EXPIRED,
    26: _WRONG_USE,
    **dict.fromkeys(WRONG_HOST_CODES, _WRONG_HOST),
}
"""OpenSSL's X509_V_ERR numbers, for which ``ssl`` has no names."""
_BY_ALERT = {
    "UNKNOWN_CA": _UNTRUSTED,
    "DECRYPT_ERROR": _UNTRUSTED,
    "CERTIFICATE_EXPIRED": _EXPIRED,
    "UNSUPPORTED_CERTIFICATE": _WRONG_USE,
    "BAD_CERTIFICATE": ("is not valid yet, or not for this host", "fencepost cert show FILE; check the clocks"),
}

_GROUPS = "X25519MLKEM768:" * (ssl.OPENSSL_VERSION_INFO >= (3, 5)) + "X25519:P-256:P-384:P-521:X448"
"""The key exchanges of a server. One in a finite field would take long enough to stall the loop."""


class Files(NamedTuple):
    ca: Path | str
    cert: Path | str | None
    key: Path | str | None
    """None if the key is in ``cert``."""

    def stamp(self) -> object:
        """A value that changes when a file is written or replaced. Follows symbolic links."""
        try:
            return [(each.st_ino, each.st_ctime_ns, each.st_size) for each in map(os.stat, filter(None, self))]
        except OSError:
            return None

    def context(self, *, server: bool, min_version: str = "1.3") -> ssl.SSLContext:
        """Build an SSL context. Raises :class:`TlsFailed`, which names the unusable file."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if server else ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = VERSIONS[min_version]
        context.hostname_checks_common_name = False
        context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
        # Allow trusting an intermediate CA without its root CA, which may also sign unrelated certificates.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        if server:
            context.verify_mode = ssl.CERT_OPTIONAL  # A client may have a token instead.
            context.num_tickets = 0  # A resumed session would skip verification.
            context.set_groups(_GROUPS)
        with _reading(f"the authority file {self.ca}"):
            context.load_verify_locations(self.ca)
        if self.cert:
            authorities_in(self.cert)  # load_cert_chain does not say which of its files is at fault.
            with _reading(f"the key file {self.key or self.cert}", f"private key for {self.cert}"):
                context.load_cert_chain(self.cert, self.key, _no_password)
        return context


def authorities_in(cert: Path | str) -> list[dict[str, object]]:
    """The CA certificates in a PEM file."""
    store = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with _reading(f"the certificate file {cert}"):
        store.load_verify_locations(cert)
    return [dict(each) for each in store.get_ca_certs()]


def _no_password() -> NoReturn:
    raise OSError("it is encrypted, which is not supported")  # OpenSSL would prompt on the terminal.


@contextmanager
def _reading(file: str, content: str = "certificate") -> Iterator[None]:
    try:
        yield
    except ssl.SSLError as error:
        detail = f" ({_words(error)})" if error.reason else ""
        raise TlsFailed(f"{file} holds no usable PEM {content}{detail}", next_step="check ca, cert and key") from error
    except OSError as error:
        raise TlsFailed(f"cannot read {file}: {error.strerror or error}", next_step="check ca, cert and key") from error


def explain(error: ssl.SSLError, verified: str) -> TlsFailed:
    """Convert an OpenSSL error. ``verified`` names the certificate that this end was checking."""
    if isinstance(error, ssl.SSLCertVerificationError):
        problem, next_step = _BY_VERIFY_CODE.get(error.verify_code, ("is invalid", "fencepost cert show FILE"))
        return TlsFailed(f"{verified} {problem} ({error.verify_message.rstrip('.')})", next_step=next_step)
    if known := _BY_ALERT.get((error.reason or "").partition("_ALERT_")[2]):
        return TlsFailed(f"the other end rejected our certificate: it {known[0]}", next_step=known[1])
    return TlsFailed(f"TLS failed: {_words(error)}", next_step="fencepost explain TLS_FAILED")


def _words(error: ssl.SSLError) -> str:
    return (error.reason or str(error)).lower().replace("_", " ")
