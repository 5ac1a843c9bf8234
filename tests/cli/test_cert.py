"""The cert commands, cluster init --tls, and where a command finds its credentials."""

import shutil
from pathlib import Path

import pytest

from fencepost.client.settings import resolve
from fencepost.server.config.file import load

from .running import run, run_json


@pytest.fixture(autouse=True)
def initialised(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    result = run("cluster", "init", "--tls", "--nodes", "n1=n1.invalid:7001", "--out", ".")
    assert (result.exit_code, result.stderr) == (0, "")


def certificates(line):
    return run_json("cert", *line.split())[1]["certificates"]


def test_renewal_keeps_roles_hosts_and_file_mode_and_replaces_the_key():
    key = Path("tls/n1.key")
    assert {path.stat().st_mode & 0o777 for path in key.parent.glob("*.key")} == {0o600}
    key.chmod(0o640)
    before = key.read_text()
    (renewed,) = certificates("renew n1 --host 192.0.2.1")
    assert (renewed["roles"], renewed["hosts"]) == (["peer"], ["n1.invalid", "192.0.2.1"])
    assert (key.read_text() != before, key.stat().st_mode & 0o777) == (True, 0o640)
    assert run("node", "check-config", "n1.toml").exit_code == 0
    shutil.copy("tls/admin.key", key)
    assert run("node", "check-config", "n1.toml").exit_code == 9


def test_an_old_ca_is_kept_while_a_certificate_needs_it():
    new, _ = certificates("renew ca")
    certificates("renew n1")
    assert "old authority: admin;" in run("cert", "renew", "ca", "--finish").stderr
    certificates("renew admin")
    assert certificates("renew ca --finish") == [new]


def test_invalid_arguments_are_named_and_nothing_is_written():
    before = certificates("show")
    for line, cause in {
        "cert issue admin --role read": "exists",
        "cert issue ../shop --role read": "not a name",
        "cert issue shop --role root": "not a role",
        "cert issue n2 --role peer": "--host",
        "cert issue n2 --role peer --host n2:7001": "not a host name",
        "cert issue n2 --role peer --host 0.0.0.0": "not a host name",
        "cert issue shop --role read --dir nowhere": "cert issue ca",
        "cert renew admin nobody": "cannot read",
        "cert revoke db1": "no such certificate file",
        "cert revoke ca": "not a node's or client's",
        "cert renew ca n1": "alone",
        "cert show tls/ca.key": "no PEM certificate",
        "status --token-file fpt_secret": "cannot read the token file (flag --token-file)",
        "cluster init --tls --nodes ca=ca.invalid:1 --out other": "needs that name",
    }.items():
        result = run(*line.split())
        assert (line, result.exit_code in (2, 9), cause in result.stderr) == (line, True, True)
        assert "fpt_secret" not in result.output
    assert certificates("show") == before


@pytest.mark.parametrize(
    ("nodes", "tls"),
    [("n1=n1.invalid:1", True), ("n1=192.0.2.1:1,n2=localhost:1", True), ("n1=n1.invalid:1 --insecure", False)],
)
def test_address_beyond_loopback_gets_tls_unless_it_is_declared_insecure(nodes, tls):
    for line in (f"cluster init --out new --nodes {nodes}", "node check-config new/n1.toml"):
        result = run(*line.split())
        assert (result.exit_code, result.stderr) == (0, "")
    written = load(Path("new/n1.toml"))
    assert (written.tls.enabled, written.node.insecure, written.node.http) == (tls, not tls, "")
    assert ("admin.key" in Path("new/fencepost.toml").read_text()) is tls


def test_loopback_needs_no_tls():
    assert run("cluster", "init", "--out", "plain", "--nodes", "n1=localhost:1").exit_code == 0
    assert "missing: cert, key" in run("node", "check-config", "plain/n1.toml", "--set", "tls.ca=ca.crt").stderr


def test_credentials_come_from_one_source_and_paths_are_relative_to_their_file(tmp_path):
    with_token = resolve({}, {"FENCEPOST_ACCESS_TOKEN": "secret"})
    assert (with_token.ca, with_token.cert, with_token.access_token) == (Path("tls/ca.crt"), "", "secret")
    assert "secret" not in repr(with_token)
    with_cert = resolve({"cert": "shop.pem"}, {"FENCEPOST_ACCESS_TOKEN": "secret"})
    assert (with_cert.key, with_cert.access_token) == ("", "")
    assert resolve({"context": f"{tmp_path}/fencepost.toml"}, {}).key == tmp_path / "tls/admin.key"
    Path("other.toml").write_text("[client]\n")
    own = Path("fencepost.toml")
    own.write_text(own.read_text().replace("[client]\n", "[client]\ninsecure = true\n"))
    assert resolve({}, {}).insecure
    other = resolve({"context": "other.toml"}, {})
    assert (other.ca, other.cert, other.key, other.insecure) == ("", "", "", False)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_token_file_saved_on_windows_is_read_correctly(encoding):
    Path("token").write_bytes("secret\r\n".encode(encoding))
    assert resolve({"token_file": "token"}, {}).credentials()._token == "secret"
