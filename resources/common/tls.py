"""The TLS settings that the kinds of resource share: a private certificate authority and a client certificate."""

import asyncio
import ssl
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import NoReturn

from ...base.errors import ConfigurationError
from ...base.settings import PATH, setting
from .errors import misconfigured
from .registration import Finding, ResourceSettings


class ClientTls:
    """The SSL context for one resource's connections. Without ``ca``, it trusts the system's CA certificates."""

    def __init__(self, name: str, ca: Path | None = None, cert: Path | None = None, key: Path | None = None) -> None:
        self._name = name
        self._ca, self._cert, self._key = ca, cert, key
        self._loaded: tuple[object, ssl.SSLContext] | None = None
        self.configured = bool(ca or cert)

    async def context(self) -> ssl.SSLContext:
        """Run :meth:`load` on a thread, since loading the system's CA certificates can outlast a heartbeat interval."""
        if self._loaded is not None and not self.configured:
            return self._loaded[1]
        return await asyncio.to_thread(self.load)

    def load(self) -> ssl.SSLContext:
        """Return the SSL context, cached until a certificate file changes. Raises :class:`ConfigurationError`."""
        contents = []
        for key, path in (("ca_file", self._ca), ("cert_file", self._cert), ("key_file", self._key)):
            with self._reading(f"{key} {path}"):
                contents.append(path and path.read_bytes())
        if self._loaded is None or self._loaded[0] != contents:
            self._loaded = contents, self._build()
        return self._loaded[1]

    def _build(self) -> ssl.SSLContext:
        with self._reading(f"ca_file {self._ca}", "a PEM certificate"):
            context = ssl.create_default_context(cafile=self._ca)
        if self._ca:
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # The file may hold an intermediate without its root.
        if self._cert:
            with self._reading(f"cert_file {self._cert}, with its key,", "a PEM certificate and the matching key"):
                context.load_cert_chain(self._cert, self._key, _no_password)
            context.post_handshake_auth = True  # In TLS 1.3, a server may ask for it only once it has seen the path.
        return context

    @contextmanager
    def _reading(self, file: str, content: str = "") -> Iterator[None]:
        try:
            yield
        except ssl.SSLError as error:
            raise misconfigured(self._name, f"{file} is not {content}", "correct the file") from error
        except OSError as error:
            raise misconfigured(self._name, f"{file} cannot be read: {error.strerror or error}") from error


def _no_password() -> NoReturn:
    raise OSError("the key is encrypted, which is not supported")  # OpenSSL would prompt on the terminal.


@dataclass(frozen=True, kw_only=True)
class TlsFiles:
    ca_file: Path | None = setting(
        "ca_file", PATH, "the authorities to trust for the server, instead of the system's (PEM)", default=None
    )
    cert_file: Path | None = setting(
        "cert_file", PATH, "a client certificate to present to the server (PEM)", default=None
    )
    key_file: Path | None = setting("key_file", PATH, "its private key, unless that is in cert_file", default=None)

    def client_tls(self, name: str, *, encrypted: bool) -> ClientTls:
        """Build the resource's TLS configuration. Raises :class:`ConfigurationError`.

        ``encrypted`` says whether the resource's address uses TLS.
        """
        if self.key_file and not self.cert_file:
            raise misconfigured(name, "key_file is set without cert_file")
        if (self.ca_file or self.cert_file) and not encrypted:
            raise misconfigured(
                name, "ca_file or cert_file is set, but its address does not use TLS", "use https:// or rediss://"
            )
        return ClientTls(name, self.ca_file, self.cert_file, self.key_file)


@dataclass(frozen=True, kw_only=True)
class TlsSettings(TlsFiles, ResourceSettings):
    def check(self, environment: Mapping[str, str]) -> Iterator[Finding]:
        if self.ca_file or self.cert_file:
            try:
                ClientTls(self.name, self.ca_file, self.cert_file, self.key_file).load()
            except ConfigurationError as error:
                yield Finding("", error.message, warning=True, unusable=True)
        yield from super().check(environment)
