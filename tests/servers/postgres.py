"""A PostgreSQL server for tests, on a free local port and in a temporary folder."""

import asyncio
import signal
from collections.abc import AsyncIterator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager
from typing import Any

import asyncpg
import pytest

from fencepost.jepsen.rigs import servers

from ..waiting import eventually
from .program import require, running, shared


class PostgresServer(servers.PostgresServer):
    def __init__(self, folder):
        require("initdb", package="postgresql")
        super().__init__(folder)

    def command(self):
        self.options = {"max_connections": "30", "shared_buffers": "16MB", "autovacuum": "off", **self.options}
        return super().command()

    def restart(self, **options):
        """Shut the server down cleanly and start it again."""
        self.end(signal.SIGINT)
        self.start_blocking(**options)

    @contextmanager
    def as_standby(self) -> Iterator[None]:
        """Run as a standby whose primary never connects."""
        mark = self.data / "standby.signal"
        mark.touch()
        self.restart(hot_standby="on")
        try:
            yield
        finally:
            mark.unlink()
            self.restart()

    @asynccontextmanager
    async def without_its_standby(self) -> AsyncIterator[None]:
        """Make commits wait for a synchronous standby that never connects."""
        self.restart(synchronous_standby_names="absent")
        try:
            yield
        finally:
            # The server waits for a driver that has begun to cancel a statement, so the event loop must go on.
            await asyncio.to_thread(self.end, signal.SIGINT)
            await self.start()

    def empty(self) -> None:
        """Drop every schema that a test has made, and start again with an empty ``public``."""
        rows = self.query("SELECT quote_ident(nspname) FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema)'")
        self.query("".join(f"DROP SCHEMA {name} CASCADE; " for (name,) in rows) + "CREATE SCHEMA public;")

    def query(self, sql: str, *parameters: Any) -> list[Any]:
        """Execute SQL and return its rows. It uses its own connection and event loop, so async tests can call it
        too.
        """
        rows: list[Any] = run_aside(_query(self.url, sql, parameters))
        return rows


class SecondServer(PostgresServer):
    """A class of its own, so that ``shared`` starts another server."""


async def _query(url: str, sql: str, parameters: tuple[Any, ...]) -> list[Any]:
    connection = await asyncpg.connect(url, timeout=10)
    try:
        if not parameters and ";" in sql:
            await connection.execute(sql)  # SQL with several statements is executed without returning rows.
            return []
        return list(await connection.fetch(sql, *parameters))
    finally:
        await connection.close()


def run_aside(work: Any) -> Any:
    """Run a coroutine to its end on another thread."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(asyncio.run, work).result()


@contextmanager
def login_role(server: PostgresServer, name: str, attributes: str = "") -> Iterator[str]:
    """The URL of a new role, which is dropped afterwards with all that it owns."""
    server.query(f"CREATE ROLE {name} LOGIN {attributes}; GRANT USAGE ON SCHEMA public TO {name}")
    try:
        yield server.url.replace("owner@", f"{name}@")
    finally:
        server.query(f"DROP OWNED BY {name} CASCADE; DROP ROLE {name}")


@contextmanager
def read_only(server: PostgresServer, target: str) -> Iterator[None]:
    """Make ``target``, such as ``SYSTEM`` or ``ROLE owner``, read-only by default. An empty target changes nothing."""
    url = f"{server.url}?default_transaction_read_only=off"

    def alter(action: str) -> None:
        if not target:
            return
        run_aside(_query(url, f"ALTER {target} {action}", ()))
        if target == "SYSTEM":
            # Wait for the reload. Once a new session has the new configuration, all existing sessions have been
            # signalled.
            [(loaded, _)] = server.query("SELECT pg_conf_load_time(), pg_reload_conf()")
            eventually(lambda: server.query("SELECT pg_conf_load_time()")[0][0] > loaded, within_s=60, what="a reload")

    alter("SET default_transaction_read_only = on")
    try:
        yield
    finally:
        alter("RESET default_transaction_read_only")


class PgBouncer(servers.Server):
    user = PostgresServer.user

    def __init__(self, folder, server, reset):
        super().__init__(folder)
        self._settings = folder / "pgbouncer.ini"
        self._settings.write_text(
            f"[databases]\n* = host=127.0.0.1 port={server.port} user=owner pool_size=1\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {self.port}\nunix_socket_dir =\nauth_type = any\n"
            f"pool_mode = transaction\nserver_reset_query = {reset}\nserver_reset_query_always = 1\n"
        )
        self._settings.chmod(0o644)

    def command(self):
        return [require("pgbouncer", package="pgbouncer"), str(self._settings)]


@contextmanager
def pgbouncer(server: PostgresServer, reset: str) -> Iterator[str]:
    """The URL of a PgBouncer in transaction mode. Its one connection executes ``reset`` after each transaction."""
    with running(PgBouncer, server, reset) as pooler:
        yield f"postgresql://owner@127.0.0.1:{pooler.port}/postgres"


@pytest.fixture(scope="session")
def postgres_server(pytestconfig) -> PostgresServer:
    return shared(PostgresServer, pytestconfig)


@pytest.fixture
def postgres(postgres_server: PostgresServer) -> PostgresServer:
    """The server with an empty database."""
    postgres_server.empty()
    return postgres_server
