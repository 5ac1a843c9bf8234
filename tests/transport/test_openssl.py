"""Certificates and TLS clients of the openssl program."""

import asyncio
import shutil

import pytest

from fencepost import Credentials, TlsFailed
from fencepost.base.principal import parse_serial
from fencepost.server.config.certificates import Authority
from fencepost.server.config.cluster_files import replace_files
from fencepost.transport.tls.contexts import Files
from fencepost.transport.tls.node import NodeTls, never_revoked

from ..processes import run_process
from .tls_helpers import TlsNode

pytestmark = [pytest.mark.endure, pytest.mark.skipif(not shutil.which("openssl"), reason="needs openssl")]

P384 = "-newkey ec -pkeyopt ec_paramgen_curve:P-384"
AUTHORITY = f"{P384} -addext basicConstraints=CA:TRUE -addext subjectKeyIdentifier=0102"
NODE = "-addext subjectAltName=URI:fencepost:role:peer,IP:127.0.0.1"


def openssl(line):
    ran = run_process(["openssl", *line.split()], input="", exits=None)
    return ran.stdout + ran.stderr


@pytest.fixture
def issue(tmp_path, monkeypatch):
    """Issues certificates with their chains. The default issuer is ``ca``, an intermediate CA signed by ``root``."""
    monkeypatch.chdir(tmp_path)

    def issue(name, options, by="ca"):
        signer = f"-CA {by}.crt -CAkey {by}.key" if by else ""
        said = openssl(f"req -x509 -config /dev/null -nodes -subj /CN={name} -keyout {name}.key {signer} {options}")
        assert "BEGIN CERTIFICATE" in said, said
        chain = (tmp_path / "ca.crt").read_text() if by == "ca" else ""
        (tmp_path / f"{name}.crt").write_text(said + chain, newline="\r\n")
        return Files("ca.crt", f"{name}.crt", f"{name}.key")

    issue("root", AUTHORITY, by="")
    issue("ca", AUTHORITY + "03", by="root")
    return issue


@pytest.mark.parametrize("key", [P384, "-newkey ed25519", "-newkey rsa:2048"])
async def test_chains_verify_against_their_root_with_any_key_and_serial_number(issue, key):
    files = issue("n1", f"{key} {NODE} -set_serial -10")._replace(ca="root.crt")
    async with TlsNode(NodeTls("n1", files, revoked=never_revoked)) as node:
        await node.ask(Credentials(**files._asdict()))
    assert node.seen[0][0].serial == parse_serial("0xa")


async def test_intermediate_ca_can_issue_certificates_and_trusting_it_does_not_trust_its_root(issue, tmp_path):
    outsider = issue("outsider", f"{P384} {NODE}", by="root")
    replace_files(Authority.open(tmp_path).issue("shop", ["read"]))
    async with TlsNode(NodeTls("n1", issue("n1", f"{P384} {NODE}"), revoked=never_revoked)) as node:
        await node.ask(Credentials(ca="ca.crt", cert="shop.crt", key="shop.key"))
        with pytest.raises(TlsFailed, match="rejected our certificate"):
            await node.ask(Credentials(**outsider._asdict()))


async def test_key_exchange_accepts_elliptic_curves_but_not_finite_field_groups(issue):
    expected = {
        "-groups X25519": "Key: X25519",
        "-groups P-384:ffdhe8192": "Key: ECDH, secp384r1",
        "-groups P-384 -tls1_2": "Key: ECDH, secp384r1",
        "-groups ffdhe2048:P-256": "Key: ECDH, prime256v1",
        "-groups ffdhe2048": "handshake failure",
    }
    async with TlsNode(NodeTls("n1", issue("n1", f"{P384} {NODE}"), revoked=never_revoked, min_version="1.2")) as node:
        for options, result in expected.items():
            assert result in await asyncio.to_thread(openssl, f"s_client -brief -connect {node.address} {options}")


def test_an_intermediate_that_expires_first_is_warned_about(issue):
    issue("ca", AUTHORITY + "03 -days 5", by="root")
    files = issue("n1", f"{P384} {NODE} -days 90")._replace(ca="root.crt")
    expected = "the authority 'ca' expires in 5.0 days; replace it"
    assert expected in NodeTls("n1", files, revoked=never_revoked).status().warnings
    assert expected in Credentials(**files._asdict()).expiry_warnings()
