"""The database's address, such as a name or a floating IP, and a pooler that may stand before it."""

import asyncio
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from ....testing.cluster.local import free_port
from ..servers import PostgresServer, Server, find_program

_POOLER = """
[databases]
postgres = host=127.0.0.1 port={target} user=owner
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = any
admin_users = owner
pool_mode = transaction
max_client_conn = 200
default_pool_size = 40
server_login_retry = 1
"""


class Address:
    """Leads each new connection to the port ``target``. A connection stays with the server that it has reached."""

    def __init__(self, target: int) -> None:
        self.port, self.target = free_port(), target
        self._silences: dict[int, Future[None]] = {}

    def silence(self, port: int) -> None:
        """Drop whatever is sent to or from this server, and close none of its connections."""
        self._silences[port] = Future()

    def end_silence(self) -> None:
        while self._silences:
            self._silences.popitem()[1].set_result(None)

    @contextmanager
    def serving(self) -> Iterator[Address]:
        started: Future[asyncio.Future[None]] = Future()
        thread = threading.Thread(target=asyncio.run, args=[self._serve(started)], daemon=True)
        thread.start()
        ending = started.result(timeout=60)
        try:
            yield self
        finally:
            ending.get_loop().call_soon_threadsafe(ending.set_result, None)
            thread.join()

    async def _serve(self, started: Future[asyncio.Future[None]]) -> None:
        with closing(await asyncio.start_server(self._connect, "127.0.0.1", self.port)):
            started.set_result(ending := asyncio.get_running_loop().create_future())
            await ending

    async def _connect(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        port = self.target
        with closing(to_client), suppress(OSError, asyncio.CancelledError):
            from_server, to_server = await asyncio.open_connection("127.0.0.1", port)
            await asyncio.gather(self._carry(from_client, to_server, port), self._carry(from_server, to_client, port))

    async def _carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, port: int) -> None:
        with closing(writer):
            with suppress(OSError):
                while (data := await reader.read(1 << 16)) and port not in self._silences:
                    writer.write(data)
            if silence := self._silences.get(port):
                await asyncio.wrap_future(silence)


class Pooler(Server):
    """PgBouncer in transaction mode."""

    name = "pgbouncer"
    user = PostgresServer.user

    def __init__(self, folder: Path, target: int) -> None:
        super().__init__(folder)
        self._settings = folder / "pgbouncer.ini"
        self._settings.write_text(_POOLER.format(target=target, port=self.port))
        self._settings.chmod(0o644)

    def command(self) -> list[str]:
        return [find_program("pgbouncer", package="pgbouncer"), str(self._settings)]

    def reconnect(self) -> None:
        """Close each connection to a server once it is idle, as PgBouncer does when a name gets another address."""
        console = f"postgresql://owner@127.0.0.1:{self.port}/pgbouncer"
        subprocess.run([find_program("psql", package="postgresql"), "-Xq", console, "-c", "RECONNECT"], check=True)
