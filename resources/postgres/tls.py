"""TLS to a PostgreSQL server, from libpq's parameters (manual, SSL Support).

asyncpg can build the context itself, but it fails if the home directory is unreadable, as it is under the systemd unit,
and it does not know ``sslrootcert=system``.
"""

import contextlib
import os
import ssl
from collections.abc import Iterator, Mapping
from typing import Any

from ..common.tls import TlsFiles
from .url import UnusableUrl

_OPTIONAL = ("disable", "allow", "prefer")


def ssl_mode(parameters: Mapping[str, str], tls: TlsFiles) -> str:
    """The effective ``sslmode``. Raises :class:`UnusableUrl` if it is too weak for the other TLS settings."""
    system = tls.ca_file is None and parameters.get("sslrootcert") == "system"
    default = "verify-full" if system or tls.ca_file else "require" if tls.cert_file else "prefer"
    mode = parameters.get("sslmode", default)
    if system and mode != "verify-full":
        # Anyone can get a certificate from a public CA, so trusting the system's CAs is safe only if the host name is
        # verified too.
        raise UnusableUrl(f"has sslrootcert=system, which needs sslmode=verify-full instead of {mode}")
    direct = parameters.get("sslnegotiation") == "direct"
    needs = "ca_file" if tls.ca_file else "cert_file" if tls.cert_file else "sslnegotiation=direct" if direct else ""
    if needs and mode in _OPTIONAL:
        raise UnusableUrl(f"has sslmode={mode}, which allows plain connections, but {needs} needs TLS")
    return mode


def transports(parameters: Mapping[str, str], tls: TlsFiles, host: str) -> list[ssl.SSLContext | bool]:
    """The values of asyncpg's ``ssl`` to try, in order. It reads files, and raises :class:`UnusableUrl`."""
    mode = ssl_mode(parameters, tls)
    if mode == "disable" or host.startswith("/"):
        return [False]
    context = _context_for(host)
    context.check_hostname = mode == "verify-full"
    context.set_alpn_protocols(["postgresql"])
    context.minimum_version = _version(parameters.get("ssl_min_protocol_version", "TLSv1.2"))
    if highest := parameters.get("ssl_max_protocol_version"):
        context.maximum_version = _version(highest)
    root = str(tls.ca_file or parameters.get("sslrootcert") or _in_home("root.crt"))
    if root and mode not in _OPTIONAL:
        _trust(context, parameters, root, "ca_file" if tls.ca_file else "sslrootcert")
        if tls.ca_file:
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # The file may hold an intermediate without its root.
    elif mode.startswith("verify"):
        raise UnusableUrl(f"has sslmode={mode} and no authority to trust: set ca_file, or add sslrootcert=system")
    else:
        context.verify_mode = ssl.CERT_NONE
    certificate = tls.cert_file or parameters.get("sslcert") or _in_home("postgresql.crt")
    if certificate and parameters.get("sslcertmode") != "disable":
        default_key = None if tls.cert_file else parameters.get("sslkey") or _in_home("postgresql.key")
        key = tls.key_file or default_key or certificate
        with _loading(f"the certificate {certificate} with the key {key}"):
            context.load_cert_chain(certificate, key, lambda: parameters.get("sslpassword", ""))
    if mode == "allow":
        return [False, context]
    return [context, False] if mode == "prefer" else [context]


def _context_for(host: str) -> ssl.SSLContext:
    """A context that expects ``host`` in the certificate. With ``hostaddr``, the driver knows only the IP address."""

    # gevent may replace the base class after this module is imported, and the original's settings then recurse forever.
    class Context(ssl.SSLContext):
        def wrap_bio(self, *arguments: Any, **options: Any) -> ssl.SSLObject:
            if host:
                options["server_hostname"] = host
            return super().wrap_bio(*arguments, **options)

    return Context(ssl.PROTOCOL_TLS_CLIENT)


def _trust(context: ssl.SSLContext, parameters: Mapping[str, str], root: str, setting: str) -> None:
    with _loading(f"{setting} {root}"):
        if root == "system":
            context.load_default_certs()
        else:
            context.load_verify_locations(root)
    folder = parameters.get("sslcrldir")
    revoked = parameters.get("sslcrl") or (None if folder else _in_home("root.crl"))
    if revoked or folder:
        with _loading(f"sslcrl {revoked}"):
            context.load_verify_locations(revoked or None, folder)
        context.verify_flags |= ssl.VERIFY_CRL_CHECK_CHAIN


def _version(name: str) -> ssl.TLSVersion:
    return ssl.TLSVersion[name.replace(".", "_")]


def _in_home(name: str) -> str:
    """The path of one of libpq's default files. Empty if it is missing, or its directory is unreadable."""
    path = os.path.expanduser(f"~/.postgresql/{name}")
    return path if os.path.isfile(path) else ""


@contextlib.contextmanager
def _loading(what: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise UnusableUrl(f"needs {what}, which cannot be loaded: {error.strerror}") from None
