"""The shop's database, as its administrator sees it."""

from __future__ import annotations

import sqlite3
import subprocess
import tempfile
from abc import ABC, abstractmethod
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from sqlalchemy import create_engine, text

from ..servers import PostgresServer, find_program


class Database(ABC):
    def __init__(self, url: str, folder: Path, stack: ExitStack) -> None:
        self.url = url
        self._dump = folder / "database.dump"
        self._engine = create_engine(url, pool_pre_ping=True)
        stack.callback(self._engine.dispose)

    def execute(self, statement: str, **parameters: object) -> list[Any]:
        with self._engine.begin() as connection:
            result = connection.execute(text(statement), parameters)
            return list(result) if result.returns_rows else []

    @abstractmethod
    def back_up(self) -> None: ...

    @abstractmethod
    def restore(self) -> None: ...

    @abstractmethod
    def skip_order_ids(self, count: int) -> None: ...


class Sqlite(Database):
    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._path = folder / "shop.db"
        super().__init__(f"sqlite:///{self._path}", folder, stack)

    def back_up(self) -> None:
        self._copy(self._path, self._dump)

    def restore(self) -> None:
        self._copy(self._dump, self._path)

    def skip_order_ids(self, count: int) -> None:
        self.execute("UPDATE sqlite_sequence SET seq = seq + :count WHERE name = 'orders'", count=count)

    @staticmethod
    def _copy(source: Path, target: Path) -> None:
        with closing(sqlite3.connect(source)) as original, closing(sqlite3.connect(target)) as copy:
            original.backup(copy)


class Postgres(Database):
    def __init__(self, folder: Path, stack: ExitStack) -> None:
        # The server's own user may be unable to enter the folder of the run.
        own = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="fencepost-server-")))
        own.chmod(0o711)
        self.server = stack.enter_context(PostgresServer(own))
        super().__init__(self.server.url.replace("postgresql:", "postgresql+psycopg:"), folder, stack)

    def back_up(self) -> None:
        self._run("pg_dump", "--format=custom", f"--file={self._dump}")

    def restore(self) -> None:
        self._run("pg_restore", "--clean", "--single-transaction", str(self._dump))

    def skip_order_ids(self, count: int) -> None:
        self.execute("SELECT setval('orders_id_seq', nextval('orders_id_seq') + :count)", count=count)

    def _run(self, program: str, *arguments: str) -> None:
        subprocess.run([find_program(program, package="postgresql"), "-d", self.server.url, *arguments], check=True)
