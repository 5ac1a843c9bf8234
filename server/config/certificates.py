"""A cluster's own certificate authority (CA): a directory of ``NAME.crt`` and ``NAME.key`` files.

``ca.crt`` lists every trusted CA. The CA that matches ``ca.key`` signs the other certificates. Nodes and clients never
import this module.
"""

import ipaddress
import re
import secrets
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from ...base.errors import ConfigurationError, TlsFailed
from ...base.principal import PEER, parse_serial
from ...transport.address import format_address, is_loopback, is_wildcard
from ...transport.tls.certificate import role_uri, roles_in

CERTIFICATE_DAYS = 365
AUTHORITY_DAYS = 3650
_CLOCK_SKEW = timedelta(hours=1)
_PEM = serialization.Encoding.PEM
_Key = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey


class Authority:
    """A certificate authority. Methods return file contents by path, for ``replace_files`` or ``write_new``."""

    def __init__(self, folder: Path, certificate: x509.Certificate, key: _Key) -> None:
        self._folder = folder
        self._certificate = certificate
        self._key = key

    @classmethod
    def create(cls, folder: Path, days: float = AUTHORITY_DAYS) -> Authority:
        key = ec.generate_private_key(ec.SECP256R1())
        # Verifiers look up a CA by name, so CAs that are trusted at the same time need different names.
        name = _subject(f"fencepost authority {secrets.token_hex(4)}")
        builder = _builder(name, key, datetime.now(UTC) + timedelta(days), authority=True).issuer_name(name)
        return cls(folder, builder.sign(key, hashes.SHA256()), key)

    @classmethod
    def open(cls, folder: Path) -> Authority:
        path = folder / "ca.key"
        next_step = "give the authority's directory with --dir, or create one:  fencepost cert issue ca"
        try:
            key = serialization.load_pem_private_key(path.read_bytes(), None)
        except OSError as error:
            raise TlsFailed(f"cannot read {path}: {error.strerror}", next_step=next_step) from error
        except (ValueError, TypeError) as error:
            raise TlsFailed(f"{path} holds no unencrypted PEM private key") from error
        for certificate in _read(folder / "ca.crt"):
            if isinstance(key, _Key) and certificate.public_key() == key.public_key():
                return cls(folder, certificate, key)
        raise TlsFailed(f"{path} is not the ECDSA or RSA key of any authority in {folder / 'ca.crt'}")

    def files(self, *, keep_trusted: bool = False) -> dict[Path, str]:
        others = _read(self._folder / "ca.crt") if keep_trusted else []
        return self._files("ca", self._key, self._certificate, *others)

    def signed_by_others(self) -> list[str]:
        paths = sorted(set(self._folder.glob("*.crt")) - {self._folder / "ca.crt"})
        return [path.stem for path in paths if _read(path)[0].issuer != self._certificate.subject]

    def issue(
        self, name: str, roles: Sequence[str], hosts: Sequence[str] = (), days: float = CERTIFICATE_DAYS
    ) -> dict[Path, str]:
        """Make a key and a certificate that expires no later than the CA. Only nodes' certificates work for servers."""
        now, last = datetime.now(UTC), self._certificate.not_valid_after_utc
        if last < now:
            raise TlsFailed(f"the authority in {self._folder} has expired", next_step="fencepost cert renew ca")
        if any(is_loopback(format_address(host, 0)) for host in hosts):
            hosts = [*hosts, "localhost", "127.0.0.1", "::1"]
        names = [*map(_host_name, hosts), *(x509.UniformResourceIdentifier(role_uri(role)) for role in roles)]
        uses = [ExtendedKeyUsageOID.CLIENT_AUTH, *([ExtendedKeyUsageOID.SERVER_AUTH] if PEER in roles else [])]
        key = ec.generate_private_key(ec.SECP256R1())
        builder = (
            _builder(_subject(name), key, min(now + timedelta(days), last), authority=False)
            .issuer_name(self._certificate.subject)
            .add_extension(self._key_identifier(), critical=False)
            .add_extension(x509.SubjectAlternativeName(dict.fromkeys(names)), critical=False)
            .add_extension(x509.ExtendedKeyUsage(uses), critical=False)
        )
        return self._files(name, key, builder.sign(self._key, hashes.SHA256()))

    def _key_identifier(self) -> x509.AuthorityKeyIdentifier:
        """Copy the CA's key identifier if it has one. A CA made by another tool may have derived it differently."""
        with suppress(x509.ExtensionNotFound):
            own = self._certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
            return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own)
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key())

    def _files(self, name: str, key: _Key, *certificates: x509.Certificate) -> dict[Path, str]:
        private = key.private_bytes(_PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        return {
            self._folder / f"{name}.crt": "".join(each.public_bytes(_PEM).decode() for each in certificates),
            self._folder / f"{name}.key": private.decode(),
        }


def _subject(name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])


def _builder(subject: x509.Name, key: _Key, expires: datetime, *, authority: bool) -> x509.CertificateBuilder:
    """Start a certificate with the extensions that strict RFC 5280 verification requires."""
    unused = "content_commitment key_encipherment data_encipherment key_agreement encipher_only decipher_only"
    usage = x509.KeyUsage(True, key_cert_sign=authority, crl_sign=authority, **dict.fromkeys(unused.split(), False))
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(min(datetime.now(UTC), expires) - _CLOCK_SKEW)
        .not_valid_after(expires)
        .add_extension(x509.BasicConstraints(authority, 0 if authority else None), critical=True)
        .add_extension(usage, critical=True)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )


def _host_name(host: str) -> x509.GeneralName:
    if not is_wildcard(f"{host}:0"):
        with suppress(ValueError):
            return x509.IPAddress(ipaddress.ip_address(host.strip("[]")))
        with suppress(UnicodeError):
            name = host.removesuffix(".").encode("idna").decode()
            if re.fullmatch(r"(\*\.)?[\w.-]+", name):
                return x509.DNSName(name)
    raise ConfigurationError(f"{host!r} is not a host name or IP address that clients can dial; nothing was written")


def _read(path: Path) -> list[x509.Certificate]:
    try:
        return x509.load_pem_x509_certificates(path.read_bytes())
    except OSError as error:
        raise TlsFailed(f"cannot read {path}: {error.strerror}") from error
    except ValueError as error:
        raise TlsFailed(f"{path} holds no PEM certificate") from error


def describe(path: Path) -> dict[str, Any]:
    """Describe the first certificate in a file."""
    return describe_all(path)[0]


def describe_all(path: Path) -> list[dict[str, Any]]:
    return [{"file": str(path), **_describe(each)} for each in _read(path)]


def _describe(certificate: x509.Certificate) -> dict[str, Any]:
    def common_name(name: x509.Name) -> str:
        return ", ".join(str(each.value) for each in name.get_attributes_for_oid(NameOID.COMMON_NAME))

    names: list[x509.GeneralName] = []
    with suppress(x509.ExtensionNotFound):
        names += certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return {
        "name": common_name(certificate.subject),
        "roles": list(roles_in(each.value for each in names if isinstance(each, x509.UniformResourceIdentifier))),
        "hosts": [str(each.value) for each in names if isinstance(each, x509.DNSName | x509.IPAddress)],
        "serial": parse_serial(f"{abs(certificate.serial_number):X}"),
        "issuer": common_name(certificate.issuer),
        "expires_s": int(certificate.not_valid_after_utc.timestamp()),
    }
