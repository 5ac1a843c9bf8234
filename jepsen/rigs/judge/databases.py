"""The shop's database, as its administrator sees it."""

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
from .address import Address, Pooler
from .rules import Row, Tables, Work

PRIMARIES = ("crashes", "goes-silent", "stays-up")
"""What the old primary does in a failover. Only one that crashes closes its connections."""


class Database(ABC):
    def __init__(self, url: str, folder: Path, stack: ExitStack) -> None:
        self.url = url
        """Where the shop and the nodes reach the database. The judge reaches its server directly."""
        self._dump = folder / "database.dump"
        self._engine = create_engine(url, pool_pre_ping=True, isolation_level="AUTOCOMMIT")
        stack.callback(self._engine.dispose)

    def execute(self, statement: str, **parameters: object) -> list[Any]:
        with self._engine.begin() as connection:
            result = connection.execute(text(statement), parameters)
            return list(result) if result.returns_rows else []

    def tables(self) -> Tables:
        """The orders are read last, so that they include the order of every entry and outbox row."""
        entries = self.execute("SELECT effect, ticket, at, enqueued FROM entries ORDER BY id")
        outbox = self.execute("SELECT effect, operation_id FROM fencepost_outbox")
        rows = self.execute("SELECT ticket, id, charge, mail, withdrawn, charge_only, paid, refunded FROM orders")
        return Tables(
            {ticket: Row(*row) for ticket, *row in rows},
            [(Work(effect, ticket), at) for effect, ticket, at, _ in entries],
            outbox,
            {enqueued: ticket for _, ticket, _, enqueued in entries if enqueued},
        )

    @abstractmethod
    def skip_numbers(self, count: int) -> None:
        """Move the sequence of the orders."""

    @abstractmethod
    def back_up(self) -> None: ...

    @abstractmethod
    def restore(self) -> None: ...


class Sqlite(Database):
    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self._path = folder / "shop.db"
        super().__init__(f"sqlite:///{self._path}", folder, stack)

    def skip_numbers(self, count: int) -> None:
        self.execute("UPDATE sqlite_sequence SET seq = seq + :count WHERE name = 'orders'", count=count)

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
        self._own = own = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="fencepost-server-")))
        own.chmod(0o711)
        self.server = stack.enter_context(PostgresServer(own, primary))
        super().__init__(self.server.url.replace("postgresql:", "postgresql+psycopg:"), folder, stack)
        self._address: Address | None = None
        self.pooler: Pooler | None = None

    def add_address(self, stack: ExitStack, *, pooler: bool) -> None:
        """Give the database an address that can move while its server runs. Every packet then takes a detour."""
        self._address = stack.enter_context(Address(self.server.port).serving())
        if pooler:
            self.pooler = stack.enter_context(Pooler(self._own, self._address.port))
        self.url = self.url.replace(f":{self.server.port}/", f":{(self.pooler or self._address).port}/")

    def skip_numbers(self, count: int) -> None:
        self.execute("SELECT setval('orders_id_seq', nextval('orders_id_seq') + :count)", count=count)

    def back_up(self) -> None:
        self._run("pg_dump", "--format=custom", f"--file={self._dump}")

    def restore(self) -> None:
        self._run("pg_restore", "--clean", "--single-transaction", str(self._dump))

    def configure(self, setting: str, value: str) -> None:
        self.execute(f"ALTER SYSTEM SET {setting} = '{value}'")
        self.execute("SELECT pg_reload_conf()")

    def fail_over(self, standby: Postgres, primary: str) -> Tables:
        """Promote the standby, and give it the address. ``primary`` is one of ``PRIMARIES``.

        Returns the tables as the standby had them before its first client. From now on, ``standby`` stands for the old
        primary, which runs at a port that only the judge knows.
        """
        old, new = self.server, standby.server
        if primary == "crashes":
            old.end()
        standby.execute("SELECT pg_promote()")
        # A standby's sequence is up to 32 ahead of its rows, so a small loss would reuse no number.
        standby.execute("SELECT setval('orders_id_seq', max(id)) FROM orders")
        survived = standby.tables()
        self.server, standby.server = new, old
        if primary == "crashes":
            new.end(signal.SIGINT)
            old.port, new.port = new.port, old.port
            new.start_blocking()
            old.start_blocking()
        else:
            assert self._address is not None
            self._engine, standby._engine = standby._engine, self._engine
            if primary == "goes-silent":
                self._address.silence(old.port)
            self._address.target = new.port
        return survived

    def retire(self, old: Postgres) -> None:
        """Remove the old primary, which closes the connections that it still has."""
        old.server.end()
        shutil.rmtree(old.server.data)
        if self._address:
            self._address.end_silence()

    def _run(self, program: str, *arguments: str) -> None:
        subprocess.run([find_program(program, package="postgresql"), "-d", self.server.url, *arguments], check=True)
