"""Checks a process's own certificate, to find problems before another process rejects the certificate."""

import ssl
from collections.abc import Iterable
from contextlib import suppress

from ...base.principal import Certificate
from .certificate import certificate_of
from .contexts import Files, authorities_in

EXPIRY_WARNING_DAYS = 30
DAY_S = 86_400


def handshake_in_memory(server: ssl.SSLContext, client: ssl.SSLContext, host: str | None = None) -> Certificate:
    """Verify certificates as a real connection would, and return the client's. Raises ``ssl.SSLError``.

    A handshake is also the only public way to make ``ssl`` decode a certificate that is not a CA certificate.
    """
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    dialling, accepting = client.wrap_bio(down, up, server_hostname=host), server.wrap_bio(up, down, server_side=True)
    for end in (dialling, accepting) * 3:
        with suppress(ssl.SSLWantReadError):  # It is the other end's turn.
            end.do_handshake()
    return certificate_of(accepting.getpeercert() or {})


def authorities_of(files: Files) -> list[Certificate]:
    """The trusted CA certificates, and the intermediate certificates in the process's own certificate file."""
    found = [certificate_of(each) for file in (files.ca, files.cert) if file for each in authorities_in(file)]
    return list(dict.fromkeys(found))


def expiry_warning(certificate: Certificate, what: str, remedy: str, now_s: float) -> list[str]:
    """One warning if the certificate expires soon, otherwise none."""
    days = (certificate.expires_s - now_s) / DAY_S
    if days >= EXPIRY_WARNING_DAYS:
        return []
    return [f"{what} {f'expires in {days:.1f} days' if days > 0 else 'has expired'}; {remedy}"]


def chain_warnings(own: Certificate | None, authorities: Iterable[Certificate], now_s: float) -> list[str]:
    found = expiry_warning(own, "its certificate", f"fencepost cert renew {own.name}", now_s) if own else []
    for each in authorities:
        found += expiry_warning(each, f"the authority {each.name!r}", "replace it", now_s)
    return found


def client_warnings(files: Files, now_s: float) -> list[str]:
    """Warnings for those of a client's certificates that expire soon: its own, intermediates and trusted CAs."""
    own = None
    if files.cert:
        client = files.context(server=False)
        # The in-memory server presents the client's certificate, which is not valid for servers, so do not verify it.
        client.check_hostname, client.verify_mode = False, ssl.CERT_NONE
        with suppress(ssl.SSLError):  # If the certificate is invalid, the node that rejects it will report why.
            own = handshake_in_memory(files.context(server=True), client)
    return chain_warnings(own, authorities_of(files), now_s)
