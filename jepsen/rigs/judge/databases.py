"""The shop's database, as its administrator sees it."""

from __future__ import annotations

import shutil
import signal
import sqlite3
import subprocess
import tempfile
from abc import ABC, abstractmethod
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from sqlalchemy import create_engine, text

from ..servers import PostgresServer, find_program
from .rules import Row, Tables, Work


class Database(ABC):
    def __init__(self, url: str, folder: Path, stack: ExitStack) -> None:
        self.url = url
        self._dump = folder / "database.dump"
        self._engine = create_engine(url, pool_pre_ping=True, isolation_level="AUTOCOMMIT")
        stack.callback(self._engine.dispose)

    def execute(self, statement: str, **parameters: object) -> list[Any]:
        with self._engine.begin() as connection:
            result = connection.execute(text(statement), parameters)
            return list(result) if result.returns_rows else []

    def tables(self) -> Tables:
        """The orders are read last, so that they include the order of every entry and outbox row."""
        entries = self.execute("SELECT effect, ticket, at FROM entries ORDER BY id")
        outbox = self.execute("SELECT effect, operation_id FROM fencepost_outbox")
        rows = self.execute("SELECT ticket, id, charge, mail, withdrawn, charge_only FROM orders")
        return Tables(
            {ticket: Row(*row) for ticket, *row in rows},
            [(Work(effect, ticket), at) for effect, ticket, at in entries],
            outbox,
        )

    @abstractmethod
    def back_up(self) -> None: ...

    @abstractmethod
    def restore(self) -> None: ...


class Sqlite(Database):
    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._path = folder / "shop.db"
        super().__init__(f"sqlite:///{self._path}", folder, stack)

    def back_up(self) -> None:
        self._copy(self._path, self._dump)

    def restore(self) -> None:
        self._copy(self._dump, self._path)

    @staticmethod
    def _copy(source: Path, target: Path) -> None:
        with closing(sqlite3.connect(source)) as original, closing(sqlite3.connect(target)) as copy:
            original.backup(copy)


class Postgres(Database):
    """The database at one address. A failover puts another server there."""

    def __init__(self, folder: Path, stack: ExitStack, primary: PostgresServer | None = None) -> None:
        # The server's own user may be unable to enter the folder of the run.
        own = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="fencepost-server-")))
        own.chmod(0o711)
        self.server = stack.enter_context(PostgresServer(own, primary))
        super().__init__(self.server.url.replace("postgresql:", "postgresql+psycopg:"), folder, stack)

    def back_up(self) -> None:
        self._run("pg_dump", "--format=custom", f"--file={self._dump}")

    def restore(self) -> None:
        self._run("pg_restore", "--clean", "--single-transaction", str(self._dump))

    def configure(self, setting: str, value: str) -> None:
        self.execute(f"ALTER SYSTEM SET {setting} = '{value}'")
        self.execute("SELECT pg_reload_conf()")

    def fail_over(self, standby: Postgres) -> tuple[Tables, Tables]:
        """Crash the primary, promote the standby, and give it the primary's address.

        Returns the tables as the primary left them, and as the standby had them before its first client.
        """
        old, new = self.server, standby.server
        old.end()
        standby.execute("SELECT pg_promote()")
        survived = standby.tables()
        new.end(signal.SIGINT)
        old.port, new.port = new.port, old.port
        self.server = new
        new.start_blocking()
        with old:  # The old primary now has the standby's address, which only the judge knows.
            before = standby.tables()
        shutil.rmtree(old.data)
        return before, survived

    def _run(self, program: str, *arguments: str) -> None:
        subprocess.run([find_program(program, package="postgresql"), "-d", self.server.url, *arguments], check=True)
