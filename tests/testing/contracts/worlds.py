"""Test environments (``World``) for running the contract checks on the built-in resources."""

import asyncio
import shutil
import sqlite3
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import fencepost.resources as resources
from fencepost.outbox.resource import Resource
from fencepost.resources.http.adapter import HttpResource
from fencepost.resources.http.effect import HttpEffect
from fencepost.resources.postgres.tables import Dedupe
from fencepost.testing import World

from ...resources.adapters import make_adapter
from ...resources.file_subjects import FileSubject
from ...resources.s3_subjects import S3Subject
from ...resources.server_subjects import PostgresSubject, RedisSubject
from ...resources.subjects import SqliteSubject
from ...servers.http_api import HttpApi
from ...servers.postgres import PostgresServer, run_aside
from ...servers.redis import RedisServer
from ...servers.relay import Relay, relay_to
from ...servers.s3 import S3Server


class Resources(World):
    """The base class of the test environments for built-in resources."""

    effect = "credit"
    refused_payload = b'{"cents":-1}'
    steps_in = (Path(next(iter(resources.__path__))).resolve(),)


class SqliteWorld(Resources):
    def __init__(self, folder: Path) -> None:
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        self.subject = SqliteSubject(folder)

    def node(self) -> Resource:
        return self.subject.node()

    def foreign(self) -> Resource:
        return self.subject.node(cluster_id="another")

    def effects(self) -> list[str]:
        return self.subject.world()

    def save(self) -> sqlite3.Connection:
        copy = sqlite3.connect(":memory:", check_same_thread=False)
        with closing(sqlite3.connect(self.subject.path)) as connection:
            connection.backup(copy)
        return copy

    def restore(self, copy: sqlite3.Connection) -> None:
        with closing(copy), closing(sqlite3.connect(self.subject.path)) as connection:
            copy.backup(connection)


class FileWorld(Resources):
    def __init__(self, folder: Path) -> None:
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        self.folder = folder
        self.subject = FileSubject(folder)

    def node(self) -> Resource:
        return self.subject.node()

    def foreign(self) -> Resource:
        return self.subject.node(cluster_id="another")

    def effects(self) -> list[str]:
        return self.subject.world()

    def save(self) -> Path:
        return Path(shutil.copytree(self.folder, self.folder.with_name("copy"), dirs_exist_ok=True))

    def restore(self, copy: Path) -> None:
        # Restore into the existing folder, because a node may have its lock file open.
        kept = {path.relative_to(copy) for path in copy.rglob("*")}
        for path in sorted(self.folder.rglob("*"), reverse=True):
            if path.is_file() and path.relative_to(self.folder) not in kept:
                path.unlink()
        shutil.copytree(copy, self.folder, dirs_exist_ok=True)
        shutil.rmtree(copy)


class CuttingProxy:
    """A TCP proxy on its own thread, which cuts the connection after a request that contains a given word."""

    def __init__(self, port: int) -> None:
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        self._passage = relay_to(port)
        self.relay: Relay = self._there(self._passage.__aenter__())

    def _there(self, work: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(30)

    @contextmanager
    def cut_at(self, word: bytes) -> Iterator[None]:
        self.relay.cut_at(word, delivered=True)
        yield
        assert self.relay.cuts == 1, f"nothing was sent with {word!r} in it"

    def close(self) -> None:
        self._there(self._passage.__aexit__(None, None, None))
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


class ServerWorld(Resources):
    """A test environment whose nodes reach their server through a proxy that can drop responses."""

    word: bytes

    def __init__(self, port: int) -> None:
        self.cutting = CuttingProxy(port)

    def lost_answer(self) -> Any:
        return self.cutting.cut_at(self.word)

    def close(self) -> None:
        self.cutting.close()


class PostgresWorld(ServerWorld):
    word = b"COMMIT\0"

    def __init__(self, server: PostgresServer, dedupe: Dedupe) -> None:
        server.empty()
        super().__init__(server.port)
        self.server = server
        self.subject = PostgresSubject(server, dedupe)
        self.url = server.url.replace(str(server.port), str(self.cutting.relay.port))

    def node(self) -> Resource:
        return self.subject.node(url=self.url)

    def foreign(self) -> Resource:
        return self.subject.node(cluster_id="another", url=self.url)

    def effects(self) -> list[str]:
        return self.subject.world()

    def save(self) -> list[str]:
        tables = [
            f"{row['schemaname']}.{row['tablename']}"
            for row in self.server.query("SELECT * FROM pg_tables WHERE schemaname IN ('fencepost', 'public')")
        ]
        copies = "".join(f"CREATE TABLE copy.{name.replace('.', '_')} AS TABLE {name};" for name in tables)
        self.server.query(f"DROP SCHEMA IF EXISTS copy CASCADE; CREATE SCHEMA copy; {copies}")
        return tables

    def restore(self, copy: list[str]) -> None:
        rows = "".join(
            f"INSERT INTO {name} OVERRIDING SYSTEM VALUE TABLE copy.{name.replace('.', '_')};" for name in copy
        )
        # Disable triggers, as `pg_restore --disable-triggers` does, so that they do not reject the old rows.
        quiet = "SET session_replication_role = replica;"
        self.server.query(f"{quiet} TRUNCATE {', '.join(copy)}; {rows} DROP SCHEMA copy CASCADE;")


class RedisWorld(ServerWorld):
    word = b"EVALSHA"

    def __init__(self, server: RedisServer) -> None:
        server.call("FLUSHALL")
        super().__init__(server.port)
        self.server = server
        self.subject = RedisSubject(server)
        self.url = server.url.replace(str(server.port), str(self.cutting.relay.port))

    def node(self) -> Resource:
        return self.subject.node(url=self.url)

    def foreign(self) -> Resource:
        return self.subject.node(cluster_id="another", url=self.url)

    def effects(self) -> list[str]:
        return self.subject.world()

    def save(self) -> dict[str, bytes]:
        return {key: self.server.dump(key) for key in self.server.call("KEYS", "*")}

    def restore(self, copy: dict[str, bytes]) -> None:
        self.server.call("FLUSHALL")
        for key, data in copy.items():
            self.server.call("RESTORE", key, 0, data)


class S3World(ServerWorld):
    word = b'"values"'

    def __init__(self, server: S3Server) -> None:
        server.call("POST", "/moto-api/reset")
        server.call("PUT", "/bucket")
        super().__init__(server.port)
        self.server = server
        self.subject = S3Subject(server)
        self.endpoint = f"http://127.0.0.1:{self.cutting.relay.port}"

    def node(self) -> Resource:
        return self.subject.node(endpoint=self.endpoint)

    def foreign(self) -> Resource:
        return self.subject.node(cluster_id="another", endpoint=self.endpoint)

    def effects(self) -> list[str]:
        return self.subject.world()

    def save(self) -> bytes:
        return self.server.call("GET", "/bucket/fencepost/ledger.json")[1]

    def restore(self, copy: bytes) -> None:
        self.server.call("PUT", "/bucket/fencepost/ledger.json", copy)


class HttpWorld(ServerWorld):
    word = b'"cents"'

    def __init__(self, api: HttpApi) -> None:
        for path in api.folder.iterdir():
            path.unlink()
        super().__init__(api.port)
        self.api = api

    def node(self) -> Resource:
        effect = HttpEffect("/credits", query="/operations/{operation_id}")
        url = f"http://127.0.0.1:{self.cutting.relay.port}"
        return make_adapter(HttpResource, "api", url=url, effects={"credit": effect})

    def effects(self) -> list[str]:
        return self.api.rows("effects")

    def close(self) -> None:
        super().close()
        # A crashed node's request may still be waiting at the API, and must not be applied while the next world deletes
        # the API's files. The API serves requests in order, so one more request waits for it.
        with closing(HTTPConnection("127.0.0.1", self.api.port, timeout=60)) as connection:
            connection.request("GET", "/operations/none")
            connection.getresponse().read()


__all__ = ["FileWorld", "HttpWorld", "PostgresWorld", "RedisWorld", "S3World", "SqliteWorld", "run_aside"]
