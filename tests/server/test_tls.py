"""Problems of certificates that are reported before a connection fails."""

import pytest
from structlog.testing import capture_logs

from fencepost import Credentials, TlsFailed
from fencepost.server.config.certificates import describe
from fencepost.server.config.cluster_files import replace_files, tls_like, write_cluster
from fencepost.server.config.file import load
from fencepost.server.config.settings import TlsSettings
from fencepost.server.config.tls import client_hosts, load_tls

from ..transport.certificates import Pki

WILDCARDS = ("node.peer=0.0.0.0:7001", "node.client=0.0.0.0:7101")


@pytest.fixture
def node_file(tmp_path):
    write_cluster(tmp_path, {"n1": "one.test:7001"}, cluster_id="c", definitions="", tls=True)
    return tmp_path / "n1.toml"


@pytest.mark.parametrize(
    ("overrides", "missing"),
    [
        ((), ""),
        (("node.client=ONE.test.:7101", "node.peer=10.0.0.1:7001"), ""),
        (("node.client=10.0.0.1:7101",), "10.0.0.1"),
        (("node.client=[::]:7101", "node.peer=two.test:7001"), "two.test"),
        ((*WILDCARDS, "node.advertise=[fd00::1]:7001"), "fd00::1"),
        (WILDCARDS, ""),
    ],
)
def test_the_certificate_must_list_the_host_that_clients_are_sent_to(node_file, overrides, missing):
    tls = load_tls(load(node_file, overrides=overrides), revoked=lambda certificate: False)
    expected = [f"fencepost cert renew n1 --host {missing}"] if missing else []
    assert [each.rpartition("; ")[2] for each in tls.status().warnings] == expected
    with capture_logs() as logs:
        tls.log_warnings()
        tls.log_warnings()
    assert [each["event"] for each in logs] == ["certificate_lacks_host"] * len(expected)


def test_a_node_that_listens_on_wildcards_checks_its_certificate_for_the_hosts_that_peers_dial(node_file):
    assert client_hosts(load(node_file, overrides=WILDCARDS), ["two.test:7001"]) == {"two.test"}


def test_a_certificate_is_reused_for_a_new_node_only_if_it_fits(tmp_path):
    pki = Pki(tmp_path)
    example = TlsSettings(ca=pki.ca, cert="n1.crt", key="n1.key")
    pki.issue("n4", host="four.test")
    assert tls_like(example, "n4", ["four.test:7001"], tmp_path)[1:] == ({}, [])
    with pytest.raises(TlsFailed, match=r"not valid for five\.test"):
        tls_like(example, "n4", ["four.test:7001", "five.test:7101"], tmp_path)
    for arguments, reason in (({"role": "read"}, "not valid for this use"), ({"days": -1}, "has expired")):
        pki.issue("n4", host="four.test", **arguments)
        with pytest.raises(TlsFailed, match=reason):
            tls_like(example, "n4", ["four.test:7001"], tmp_path)


def test_a_client_warns_when_its_certificate_expires_soon(tmp_path):
    pki = Pki(tmp_path)
    assert pki.client(days=9).expiry_warnings() == ["its certificate expires in 9.0 days; fencepost cert renew shop"]
    assert pki.client().expiry_warnings() == Credentials(ca=pki.ca).expiry_warnings() == []


@pytest.mark.parametrize(("host", "is_local"), [("localhost", True), ("one.test", False)])
def test_a_new_node_is_valid_for_localhost_if_the_example_is(tmp_path, host, is_local):
    pki = Pki(tmp_path)
    pki.issue("n1", host=host)
    example = TlsSettings(ca=pki.ca, cert=pki.folder / "n1.crt", key=pki.folder / "n1.key")
    replace_files(tls_like(example, "n4", ["four.test:7001"], tmp_path)[1])
    local = {"localhost", "127.0.0.1", "::1"} if is_local else set()
    assert set(describe(pki.folder / "n4.crt")["hosts"]) == {"four.test", *local}
