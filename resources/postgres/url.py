"""Reads a PostgreSQL URL as libpq does (manual, Connection Strings and Parameter Key Words).

It also takes the spellings of SQLAlchemy, dj-database-url and django-environ, so that one URL serves all.

asyncpg knows only some of libpq's parameters, and sends the others to the server as settings. This module applies each
parameter, ignores it if it makes no difference, or refuses it by name. It never ignores a parameter that protects the
connection.
"""

import configparser
import os
import re
from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import quote, unquote, unquote_plus

from ..common.server_url import MALFORMED, is_malformed, split_url

_SQLALCHEMY_DRIVERS = ("asyncpg", "pg8000", "psycopg", "psycopg_async", "psycopg2", "psycopg2cffi")
SCHEMES = ("postgresql", "postgres", *(f"postgresql+{driver}" for driver in _SQLALCHEMY_DRIVERS))
_SCHEME_OF_DJANGO = re.compile(r"^(pg?sql|postgis|timescale(gis)?|prometheus_post(gresql|gis))://")
_CREDENTIALS = re.compile(r"([\w+]+://)([^:/]*(?::[^@]*(?:@[^@/?#]*)*)?)(@.*)")
_SSL_MODES = ("disable", "allow", "prefer", "require", "verify-ca", "verify-full")

_ANY, _INTEGER, _TLS_VERSION = "(?s).*", "-?[0-9]{1,9}", r"TLSv1(\.[123])?"
_SUPPORTED = {
    **dict.fromkeys(("host", "hostaddr", "port", "user", "password", "passfile", "dbname", "service"), _ANY),
    **dict.fromkeys(("sslrootcert", "sslcrl", "sslcrldir", "sslcert", "sslkey", "sslpassword", "krbsrvname"), _ANY),
    **dict.fromkeys(("connect_timeout", "tcp_user_timeout", "keepalives"), _INTEGER),
    **dict.fromkeys(("keepalives_idle", "keepalives_interval", "keepalives_count"), _INTEGER),
    **dict.fromkeys(("ssl_min_protocol_version", "ssl_max_protocol_version"), _TLS_VERSION),
    "sslmode": "|".join(_SSL_MODES),
    "sslnegotiation": "postgres|direct",
    "sslcertmode": "disable|allow",
    "gsslib": "gssapi|sspi",
    "target_session_attrs": "any|primary|read-write|prefer-standby",
    "load_balance_hosts": "disable|random",
    # The following parameters need no action if they have one of these values. The last parameter is SQLAlchemy's.
    "channel_binding": "disable|prefer",
    "gssencmode": "disable|prefer",
    "gssdelegation": "0",
    "sslsni": "1",
    "replication": "0|false|off|no",
    "min_protocol_version": "3.0",
    **dict.fromkeys(("max_protocol_version", "sslcompression", "sslkeylogfile", "client_encoding"), _ANY),
    **dict.fromkeys(("application_name", "fallback_application_name", "prepared_statement_cache_size"), _ANY),
}
"""The libpq parameters that this module knows, each with a pattern for the values that it supports."""
_OF_FRAMEWORKS = (
    *("conn_max_age", "conn_health_checks", "atomic_requests", "autocommit", "disable_server_side_cursors"),
    *("pool", "isolation_level", "server_side_binding", "prepare_threshold", "plugin", "async_fallback"),
    *("timeout", "command_timeout", "tcp_keepalive"),
    *("statement_cache_size", "max_cached_statement_lifetime", "max_cacheable_statement_size"),
)
"""The options with which Django, SQLAlchemy and their drivers tune the application's own connections."""
_RENAMED = {"database": "dbname", "currentSchema": "search_path", "assume_role": "role"}
_UNSUPPORTED = re.compile(r"require_auth|requirepeer|scram_\w+_key|oauth_\w+")
_AUTHENTICATE_THE_SERVER = ("channel_binding", "gssencmode", "require_auth")
_SSL_SWITCH = {"true": "require", "1": "require", "false": "disable", "0": "prefer"}
_VARIABLES = {
    name: "PG" + name.upper().replace("_", "")
    for name in (
        *("host", "port", "target_session_attrs", "sslmode", "sslnegotiation", "sslrootcert", "sslcrl", "sslcert"),
        *("sslkey", "ssl_min_protocol_version", "ssl_max_protocol_version"),
    )
}
"""The environment variables that supply defaults. asyncpg itself reads those for user, password and database."""
_HOST_AND_PORT = re.compile(r"(?:\[([^\]]*)\]|([^:/]*))(?::([0-9]*))?")
_SOCKET_AND_PORT = re.compile(r"^(/[^:,]*):([0-9]+)$")


class UnusableUrl(Exception):
    """The URL cannot be used. The message is worded to follow "the url".

    It quotes no value, since any part of the URL may be a misplaced password.
    """


class Host(NamedTuple):
    name: str
    """A host name, the directory of a Unix socket, or empty for the driver's default."""
    address: str
    """Where to connect. It differs from the name only with ``hostaddr``."""
    port: int

    def __str__(self) -> str:
        return f"{self.address}:{self.port}"


def standardised(url: str) -> str:
    """Replace a scheme that only Django knows, and encode a user and password that the frameworks take unencoded."""
    url = _SCHEME_OF_DJANGO.sub("postgresql://", url)
    if is_malformed(url) and (found := _CREDENTIALS.fullmatch(url)):
        return found[1] + quote(found[2], safe="%:", errors="surrogateescape") + found[3]
    return url


def parse(url: str) -> dict[str, str]:
    """The parameters that the URL itself gives, by libpq's names. Raises :class:`UnusableUrl`."""
    if is_malformed(url):
        raise UnusableUrl(MALFORMED)
    parts = split_url(url, allow_fragments=False)
    credentials, _, hosts = parts.netloc.rpartition("@")
    user, _, password = credentials.partition(":")
    given = {"user": unquote(user), "password": unquote(password), "dbname": unquote(parts.path[1:])}
    names, ports = zip(*map(_split_host, hosts.split(",")), strict=True)
    given |= {"host": unquote(",".join(names)), "port": ",".join(ports) if any(ports) else ""}
    if parts.path.startswith("//"):  # django-environ has the socket's directory in the path.
        given["host"], _, given["dbname"] = given["dbname"].rpartition("/")
    given |= _query(parts.query, by_sqlalchemy="+" in parts.scheme)
    if socket := given.pop("unix_sock", ""):  # pg8000 names the socket itself.
        given["host"], _, given["port"] = socket.partition("/.s.PGSQL.")
    return _checked({name: value for name, value in given.items() if value or not _is_for_client(name)})


def _query(text: str, *, by_sqlalchemy: bool) -> dict[str, str]:
    given: dict[str, list[str]] = {}
    for pair in filter(None, text.split("&")):
        name, separator, value = pair.partition("=")
        if not separator:
            raise UnusableUrl("has a parameter without a value; write & in a value as %26")
        # A plus sign is ambiguous: libpq reads it literally, but libraries that build URLs write it for a space.
        value = unquote(value) if name in _SUPPORTED and not by_sqlalchemy else unquote_plus(value)
        name = _RENAMED.get(name) or unquote(name)
        if name.lower() not in _OF_FRAMEWORKS:
            given.setdefault(name, []).append(value)
    query = {name: values[-1] for name, values in given.items()} | _repeated_hosts(given)
    switches = [query.pop(name) for name in ("ssl", "requiressl", "ssl_require") if name in query]
    if modes := list(filter(None, [query.get("sslmode"), *(_SSL_SWITCH.get(each.lower(), each) for each in switches)])):
        # Of several ways to ask for TLS, the strictest counts. An unknown one is kept, so that it is refused.
        query["sslmode"] = max(modes, key=lambda mode: (*_SSL_MODES, mode).index(mode))
    return query


def _repeated_hosts(given: Mapping[str, list[str]]) -> dict[str, str]:
    """Turn SQLAlchemy's repeated ``host`` and ``port`` into libpq's lists. libpq itself would keep only the last."""
    hosts = given.get("host", [])
    lists = {}
    if len(hosts) > 1:
        lists["host"] = ",".join(_SOCKET_AND_PORT.sub(r"[\1]:\2", each) for each in hosts)
    count = ",".join(hosts).count(",") + 1
    return lists | {name: ",".join(given[name]) for name in ("hostaddr", "port") if len(given.get(name, ())) == count}


def with_defaults(given: Mapping[str, str]) -> dict[str, str]:
    """Fill in missing parameters from libpq's service file and environment variables. Raises :class:`UnusableUrl`."""
    defaults = {name: os.environ[variable] for name, variable in _VARIABLES.items() if os.environ.get(variable)}
    return _checked({**defaults, **(_service(given["service"]) if "service" in given else {}), **given})


def server_settings(parameters: Mapping[str, str]) -> dict[str, str]:
    """The parameters to send to the server: ``options``, and those unknown to libpq, such as ``search_path``."""
    return {name: value for name, value in parameters.items() if not _is_for_client(name)}


def hosts_of(parameters: Mapping[str, str]) -> list[Host]:
    """The hosts to try, each with its address and port. Raises :class:`UnusableUrl`."""
    lists = [parameters.get(name, "").split(",") for name in ("host", "hostaddr", "port")]
    count = max(map(len, lists))
    if any(len(each) not in (1, count) for each in lists):
        raise UnusableUrl("has lists of different lengths in host, hostaddr and port")
    hosts = []
    for entry, address, default_port in zip(*(each * (count // len(each)) for each in lists), strict=True):
        name, port = _split_host(entry)
        port = port or default_port or "5432"
        if not re.fullmatch("[0-9]{1,5}", port) or not 0 < int(port) < 65536:
            raise UnusableUrl(MALFORMED)
        hosts.append(Host(name or address, address or name, int(port)))
    return hosts


def _split_host(entry: str) -> tuple[str, str]:
    """Split an entry into host and port. A socket directory, or an IPv6 address without brackets, has no port."""
    found = _HOST_AND_PORT.fullmatch(entry)
    return (found[1] or found[2] or "", found[3] or "") if found else (entry, "")


def _is_for_client(name: str) -> bool:
    return name in _SUPPORTED or _UNSUPPORTED.fullmatch(name) is not None


def _checked(parameters: dict[str, str]) -> dict[str, str]:
    for name, value in parameters.items():
        pattern = _SUPPORTED.get(name)
        if not _is_for_client(name) or (pattern and re.fullmatch(pattern, value)):
            continue
        allowed = {_INTEGER: "a whole number", _TLS_VERSION: "a version such as TLSv1.2"}.get(pattern or "", pattern)
        why = f"which is supported only as {allowed.replace('|', ' or ')}" if allowed else "which is not supported"
        if name in _AUTHENTICATE_THE_SERVER:
            why += "; to authenticate the server, use sslmode=verify-full with sslrootcert=system or ca_file instead"
        raise UnusableUrl(f"has the parameter {name}, {why}")
    hosts_of(parameters)
    return parameters


def _service(name: str) -> dict[str, str]:
    paths = [os.environ.get("PGSERVICEFILE") or os.path.expanduser("~/.pg_service.conf")]
    if folder := os.environ.get("PGSYSCONFDIR"):
        paths.append(os.path.join(folder, "pg_service.conf"))
    for path in paths:
        services = configparser.ConfigParser(interpolation=None, strict=False)
        try:
            services.read(path, encoding="utf-8-sig")
        except configparser.Error, UnicodeError:
            raise UnusableUrl(f"has the parameter service, and {path} is malformed") from None
        if name in services:
            return {"dbname" if key == "database" else key: value for key, value in services[name].items() if value}
    raise UnusableUrl(f"has the parameter service, but that service cannot be read from {' or '.join(paths)}")
