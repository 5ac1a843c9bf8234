"""TLS to a PostgreSQL server whose certificate a private authority has signed for ``db.example`` and localhost."""

import shutil

import pytest

from fencepost.base.errors import ConfigurationError, ResourceUnavailable
from fencepost.base.principal import PEER
from fencepost.resources.postgres.effect import PostgresEffect
from fencepost.resources.postgres.settings import Settings
from fencepost.server.config.certificates import Authority
from fencepost.sources.settings import PostgresSource

from ...servers.postgres import PostgresServer, postgres, postgres_server
from ...servers.program import running
from ..ledgers import ledger_of
from ..subjects import attempt, token

__all__ = ["postgres", "postgres_server"]

pytestmark = [pytest.mark.servers, pytest.mark.endure]

ENCRYPTED = {"credit": PostgresEffect("SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()")}
RULES = """hostssl all certified all cert
hostssl all encrypted all trust
hostnossl all plain all trust
host all owner all trust
hostssl all secret all md5
local all owner trust
"""


@pytest.fixture(scope="module")
def server():
    with running(PostgresServer) as server:
        folder = server.data
        authority = Authority.create(folder)
        files = authority.files() | authority.issue("server", [PEER], ["db.example", "127.0.0.1"])
        files |= authority.issue("certified", [], ["client.example"]) | {folder / "pg_hba.conf": RULES}
        files[folder / "other.crt"] = Authority.create(folder).files()[folder / "ca.crt"]
        for path, text in files.items():
            path.write_text(text)
            path.chmod(0o600)
            shutil.chown(path, folder.stat().st_uid)
        server.restart(ssl="on", ssl_ca_file="ca.crt", unix_socket_directories=str(folder))
        server.query("CREATE ROLE secret LOGIN SUPERUSER PASSWORD 'a+b@c'")
        server.query("".join(f"CREATE ROLE {role} LOGIN SUPERUSER;" for role in ("certified", "encrypted", "plain")))
        yield server


@pytest.fixture(autouse=True)
def files(server, monkeypatch, tmp_path):
    monkeypatch.chdir(server.data)
    monkeypatch.setenv("HOME", str(tmp_path))


async def is_encrypted(server, query, ca_file=None, **files):
    server.query("DROP SCHEMA IF EXISTS fencepost CASCADE")
    settings = Settings(name="db", url=f"{server.url}?{query}", effects=ENCRYPTED, ca_file=ca_file, **files)
    resource = settings.make("cluster", {})
    try:
        [outcome] = await resource.execute(token(1), "n1", [attempt("a")])
    finally:
        await resource.close()
    assert len((await ledger_of(settings, {})).operations) == 1
    return outcome.result == b'{"ssl":true}'


@pytest.mark.parametrize(
    ("query", "encrypted"),
    [
        ("", True),
        ("user=plain", False),
        ("sslmode=disable", False),
        ("sslmode=allow", False),
        ("sslmode=allow&user=encrypted", True),
        ("ssl=true", True),
        ("user=secret&password=a+b%40c", True),
        ("sslmode=verify-full&sslrootcert=ca.crt", True),
        ("sslmode=verify-full&sslrootcert=ca.crt&host=db.example&hostaddr=127.0.0.1", True),
        ("sslmode=verify-ca&sslrootcert=ca.crt&host=other.example&hostaddr=127.0.0.1", True),
        ("user=certified&sslcert=certified.crt&sslkey=certified.key", True),
    ],
)
async def test_the_tls_parameters_of_the_url_decide_whether_the_connection_is_encrypted(server, query, encrypted):
    assert await is_encrypted(server, query) is encrypted


@pytest.mark.parametrize(
    ("query", "ca_file", "cause"),
    [
        ("", "other.crt", "certificate verify failed"),
        ("sslmode=require", "other.crt", "certificate verify failed"),
        ("host=other.example&hostaddr=127.0.0.1", "ca.crt", "Hostname mismatch"),
        ("sslmode=require&sslrootcert=other.crt", None, "certificate verify failed"),
        ("sslrootcert=system", None, "certificate verify failed"),
        ("sslmode=require&sslrootcert=ca.crt&sslcrldir=.", None, "unable to get certificate CRL"),
        ("sslmode=require&user=plain", None, "pg_hba.conf"),
        ("user=secret&password=wrong", None, "password authentication failed"),
        ("sslmode=verify-full", None, "no authority to trust"),
        ("sslmode=prefer", "ca.crt", "ca_file needs TLS"),
        ("", "missing.crt", "ca_file missing.crt, which cannot be loaded"),
    ],
)
async def test_a_connection_with_less_protection_than_asked_for_is_refused(server, query, ca_file, cause):
    with pytest.raises((ResourceUnavailable, ConfigurationError), match=cause):
        await is_encrypted(server, query, ca_file)


async def test_requiring_tls_of_a_server_without_it_fails(postgres):
    with pytest.raises(ResourceUnavailable, match="rejected SSL"):
        await is_encrypted(postgres, "sslmode=require")


async def test_a_client_certificate_from_the_settings_is_presented(server):
    assert await is_encrypted(server, "user=certified", cert_file="certified.crt", key_file="certified.key")


def test_hostaddr_is_verified_by_the_hosts_name_on_uvloop(server):
    run = pytest.importorskip("uvloop").run
    with pytest.raises(ResourceUnavailable, match=r"not valid for 'other\.example'"):
        run(is_encrypted(server, "host=other.example&hostaddr=127.0.0.1", "ca.crt"))


async def test_a_unix_socket_needs_no_tls(server):
    assert not await is_encrypted(server, f"host={server.data}&sslmode=verify-full")


async def test_the_systems_certificate_authorities_can_be_trusted(server, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", "ca.crt")
    assert await is_encrypted(server, "sslrootcert=system")


async def test_certificates_and_passwords_are_read_from_libpqs_files_in_the_home_directory(server, tmp_path):
    (tmp_path / ".postgresql").mkdir()
    for name, default in (
        ("ca.crt", "root.crt"),
        ("certified.crt", "postgresql.crt"),
        ("certified.key", "postgresql.key"),
    ):
        shutil.copy(name, tmp_path / ".postgresql" / default)
    assert await is_encrypted(server, "user=certified&sslmode=verify-full")
    (tmp_path / ".pgpass").touch(0o600)
    (tmp_path / ".pgpass").write_text(f"127.0.0.1:{server.port}:postgres:secret:a+b@c")
    assert await is_encrypted(server, "user=secret")


async def test_ca_file_verifies_the_server_of_a_resource_and_of_a_source(server):
    assert await is_encrypted(server, "", server.data / "ca.crt")
    trusting, other = (
        PostgresSource(name="shop", url=server.url, ca_file=server.data / name).connector({})()
        for name in ("ca.crt", "other.crt")
    )
    assert (await trusting.create()).table == "public.fencepost_outbox"
    await trusting.close()
    with pytest.raises(ResourceUnavailable) as caught:
        await other.create()
    assert "ca_file" in caught.value.next_step
