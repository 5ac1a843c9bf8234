"""PostgreSQL URLs as providers and other libraries write them."""

import asyncio
import socket
from contextlib import closing

import dj_database_url
import environ
import psycopg
import pytest
import sqlalchemy

from fencepost.base.errors import ConfigurationError, ResourceUnavailable
from fencepost.resources.common.server_url import place_of
from fencepost.resources.common.tls import TlsFiles
from fencepost.resources.postgres.connection import PostgresBounds, PostgresConnection
from fencepost.resources.postgres.settings import Settings
from fencepost.resources.postgres.url import UnusableUrl, hosts_of, parse, server_settings, with_defaults

from ...servers.postgres import postgres, postgres_server
from ..server_subjects import MS
from ..sql_databases import pg

pytestmark = pytest.mark.slow

__all__ = ["pg", "postgres", "postgres_server"]


@pytest.mark.parametrize(
    "tail",
    [
        "u:p%40+@h:1/d%20b",
        "u@a:1,[::1]:2,c/d?sslmode=require&connect_timeout=10",
        "u@h/d?port=5433&user=other&dbname=e",
        "/d?host=/run/pg&password=a+b#c&sslmode=verify-full",
        "%2Frun%2Fpg/d?options=-c%20search_path%3Dshop",
    ],
)
def test_a_url_means_what_it_does_to_libpq(tail):
    url = f"postgresql://{tail}"
    assert parse(url) == psycopg.conninfo.conninfo_to_dict(url)


def test_no_parameter_of_libpq_is_taken_for_a_server_setting():
    names = {option.keyword.decode(): "" for option in psycopg.pq.Conninfo.get_defaults()}
    assert server_settings(names) == {"options": ""}


@pytest.mark.parametrize(
    ("url", "hosts"),
    [
        ("postgresql://a,[::1]:2/d", ["a:5432", "::1:2"]),
        ("postgresql:///d?host=a,::1&port=7", ["a:7", "::1:7"]),
        ("postgresql+psycopg2:///d?host=a:1&host=b:2", ["a:1", "b:2"]),
        ("postgresql:///d?host=a:1&host=b&host=[::1]:3", ["a:1", "b:5432", "::1:3"]),
        ("postgres://c:7/d?host=a&host=b", ["a:7", "b:7"]),
        ("postgresql:///d?host=/run/a:1&host=/cloudsql/p:r:2", ["/run/a:1", "/cloudsql/p:r:2:5432"]),
        ("postgresql:///d?host=a&port=1&host=b&port=2", ["a:1", "b:2"]),
        ("postgresql+psycopg:///d?host=a,b&port=1&port=2", ["a:1", "b:2"]),
        ("postgresql://c/d?host=a&port=1&port=2", ["a:2"]),
        ("postgresql+pg8000:///d?unix_sock=/cloudsql/p:r:i/.s.PGSQL.7", ["/cloudsql/p:r:i:7"]),
        ("postgresql://a:1/d?hostaddr=127.0.0.2", ["127.0.0.2:1"]),
    ],
)
def test_the_hosts_of_a_url_are_parsed(url, hosts):
    assert list(map(str, hosts_of(parse(url)))) == hosts


@pytest.mark.parametrize(
    "query",
    [
        "channel_binding=require",
        "gssencmode=require",
        "require_auth=scram-sha-256",
        "requirepeer=postgres",
        "sslcertmode=require",
        "sslmode=hunter2",
        "connect_timeout=10s",
        "target_session_attrs=standby",
        "sslrootcert=system&sslmode=require",
    ],
)
def test_a_parameter_that_cannot_be_honoured_is_refused_by_name(query):
    url, name = f"postgresql://h/d?{query}", query.partition("=")[0]
    with pytest.raises(ConfigurationError, match=name) as caught:
        Settings(name="db", url_env="URL").address({"URL": url})
    assert "hunter2" not in str(caught.value)
    [(key, problem)] = Settings(name="db", url=url).validate({"url": url})
    assert (key, name in problem) == ("url", True)


def test_precedence_is_url_then_service_file_then_environment(tmp_path, monkeypatch):
    (tmp_path / "services").write_text("[shop]\nhost=a\nport=2\nsslmode=verify-full\n[bound]\nchannel_binding=require")
    for name, value in {"PGSERVICEFILE": tmp_path / "services", "PGSSLMODE": "disable", "PGSSLCERT": "c"}.items():
        monkeypatch.setenv(name, str(value))
    expected = {"host": "b", "port": "2", "sslmode": "verify-full", "sslcert": "c"}
    assert expected.items() <= with_defaults(parse("postgresql://b?service=shop")).items()
    for service, problem in (("bound", "channel_binding"), ("missing", "cannot be read")):
        with pytest.raises(UnusableUrl, match=problem):
            with_defaults({"service": service})


@pytest.mark.servers
@pytest.mark.parametrize("scheme", ["postgres", "postgresql+asyncpg"])
def test_client_parameters_and_server_settings_take_effect(pg, postgres, scheme):
    query = (
        "connect_timeout=10&keepalives=1&keepalives_idle=77&channel_binding=prefer&gssencmode=disable"
        "&client_encoding=LATIN1&application_name=shop&options=-c+work_mem%3D7MB&search_path=a,public"
    )
    url = Settings(name="db", url_env="U").address({"U": f"{postgres.url.replace('postgresql', scheme)}?{query}"})
    resource = pg.effect("SELECT concat_ws(' ', current_setting('work_mem'), current_setting('search_path'))", url=url)
    assert pg.send(1)[0].result == b'{"concat_ws":"7MB a,public"}'
    tcp = resource._connection._session.driver._transport.get_extra_info("socket")
    assert tcp.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 77


def test_the_options_in_a_url_for_django_are_not_taken_for_server_settings():
    query = "conn_max_age=600&CONN_HEALTH_CHECKS=true&atomic_requests=1&currentSchema=shop&pool=true&assume_role=web"
    assert server_settings(parse(f"postgres://h/d?{query}")) == {"search_path": "shop", "role": "web"}


def by_sqlalchemy(url):
    return sqlalchemy.make_url(url).translate_connect_args(
        host="HOST", database="NAME", username="USER", password="PASSWORD", port="PORT"
    )


@pytest.mark.parametrize(
    ("reader", "url"),
    [
        *(
            (by_sqlalchemy, f"postgresql+psycopg://shop:{password}@h:1/d")
            for password in ("hunter#2", "hunter/2", "hunter?2", "[hunter]", "12/hunter", "12?hunter", "hunter#%40:%")
        ),
        (by_sqlalchemy, "postgresql://shop@azure:hunter@h/d"),
        (dj_database_url.parse, "postgis://shop:2@hunter@h:1/d"),
        (dj_database_url.parse, "timescale://shop@%2Fcloudsql%2Fp%3Ar%3Ai/d"),
        (environ.Env.db_url_config, "psql://shop:hunter#2@h:1/d"),
        (environ.Env.db_url_config, "postgres://shop:hunter@//cloudsql/p:r:i/d"),
        (environ.Env.db_url_config, "pgsql:////run/postgresql/d"),
    ],
)
def test_a_url_means_what_it_does_to_the_framework(reader, url):
    names = {"HOST": "host", "NAME": "dbname", "USER": "user", "PASSWORD": "password", "PORT": "port"}
    address = Settings(name="db", url_env="URL").address({"URL": url})
    assert parse(address) == {names[key]: str(value) for key, value in reader(url).items() if value and key in names}
    assert "hunter" not in place_of(address)


@pytest.mark.parametrize(
    ("query", "mode"),
    [("sslmode=verify-full&ssl=true", "verify-full"), ("ssl_require=True&sslmode=prefer", "require")],
)
def test_the_strictest_request_for_tls_counts(query, mode):
    assert parse(f"postgresql://?{query}") == {"sslmode": mode}


@pytest.fixture
def silent():
    """The address of a host that neither refuses nor answers."""
    with closing(socket.create_server(("127.0.0.1", 0))) as listener:
        listener.setblocking(False)
        yield listener, f"127.0.0.1:{listener.getsockname()[1]}"


@pytest.mark.servers
@pytest.mark.endure
def test_each_host_has_its_own_timeout(pg, postgres, silent):
    pg.effect("SELECT 1", url=postgres.url.replace("@", f"@{silent[1]},"))
    assert pg.states(1) == "succeeded"


@pytest.mark.servers
async def test_a_host_that_outlasts_the_callers_deadline_is_tried_last(postgres, silent):
    url = postgres.url.replace("@", f"@{silent[1]},") + "?connect_timeout=3600"
    connection = PostgresConnection("db", url, bounds=PostgresBounds(), tls=TlsFiles())
    opening = asyncio.create_task(connection.open())
    with closing((await asyncio.get_running_loop().sock_accept(silent[0]))[0]):
        opening.cancel()
        await asyncio.wait([opening])
    async with asyncio.timeout(60):
        assert await (await connection.open()).fetchval("SELECT inet_server_port()") == postgres.port
    await connection.close()


async def test_the_error_names_each_host_with_its_cause(silent):
    url = f"postgresql://{silent[1]},%2Fnonexistent/d"
    connection = PostgresConnection("db", url, bounds=PostgresBounds(connect_ns=50 * MS), tls=TlsFiles())
    with pytest.raises(ResourceUnavailable, match=f"{silent[1]}: no answer within 0.05 s; /nonexistent:5432: "):
        await connection.open()


@pytest.mark.servers
def test_a_setting_that_the_servers_platform_refuses_is_left_out(pg, monkeypatch):
    """Windows refuses a nonzero ``client_connection_check_interval``. A negative value gives that error anywhere."""
    settings = {"client_connection_check_interval": -1, "of_a_later_version": 1, "tcp_keepalives_count": 3}
    monkeypatch.setattr(PostgresConnection, "_optional_settings", lambda self: settings)
    pg.effect("SELECT current_setting('tcp_keepalives_count') AS count")
    assert pg.send(1)[0].result == b'{"count":"3"}'
