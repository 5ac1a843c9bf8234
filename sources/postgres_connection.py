"""The connection of a PostgreSQL source."""

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from ..resources.postgres.connection import PostgresConnection, Session
from ..resources.postgres.errors import STATEMENT_GONE, sqlstate
from .table import decode_text

_TO_UTF8 = """SELECT stored, convert(stored, getdatabaseencoding(), 'UTF8') FROM unnest($1::bytea[]) AS stored"""
_FROM_UTF8 = """SELECT given, convert_to(convert_from(given, 'UTF8'), 'UTF8') FROM unnest($1::bytea[]) AS given"""


class SourceConnection(PostgresConnection):
    _encoding = ""

    async def _prepare(self, connection: Any) -> None:
        """If no pooler is in between, apply the settings once per session, so that :meth:`fetch` need not."""
        self._encoding = connection.get_settings().server_encoding
        if self._direct:
            settings = self._local_settings(default_transaction_isolation="'read committed'")
            await connection.execute(settings.replace("SET LOCAL", "SET").replace(", true)", ", false)"))

    def _local_settings(self, **overrides: str) -> str:
        # A queue table's statistics are always out of date, so force the planner to use indexes.
        overrides |= dict.fromkeys(("enable_seqscan", "enable_bitmapscan", "enable_sort", "jit"), "off")
        return super()._local_settings(**overrides, plan_cache_mode="force_generic_plan")

    async def fetch(self, sql: str, *parameters: Any) -> Any:
        """Execute a statement as a transaction, in one round trip if possible."""
        session = await self.open()
        if session.direct and not self._read_only_role:
            with self._outside_transaction():
                return await session.fetch(sql, *parameters)
        async with self.transaction() as session:
            return await session.fetch(sql, *parameters)

    async def listen(self, session: Session, channel: str, notified: Callable[..., None]) -> None:
        with self._outside_transaction():
            await session.driver.add_listener(channel, notified)

    @contextmanager
    def _outside_transaction(self) -> Iterator[None]:
        """Treat a failure as :meth:`transaction` does: drop the connection, and name the server in the error."""
        try:
            yield
        except Exception as error:
            self._direct &= sqlstate(error) != STATEMENT_GONE
            self.drop()
            raise self.unavailable(error, "fails") from error

    async def text_format(self) -> str:
        """The format string that selects a column as text.

        Encodings other than UTF-8 are read as stored. If the server converted them, one bad byte would fail the read.
        """
        await self.open()
        return "{}::text" if self._encoding == "UTF8" else "convert_to({}::text, getdatabaseencoding())"

    async def decode(self, rows: Sequence[Sequence[Any]]) -> Sequence[Sequence[Any]]:
        """Turn the columns selected with :meth:`text_format` into text. Bad bytes become lone surrogates."""
        if self._encoding == "UTF8":
            return rows
        if self._encoding == "SQL_ASCII":  # Decode here, because the server cannot convert these arbitrary bytes.
            return [[decode_text(cell) if type(cell) is bytes else cell for cell in row] for row in rows]
        stored = {cell for row in rows for cell in row if type(cell) is bytes}
        texts = {cell: cell.decode("ascii", "surrogateescape") for cell in stored}
        texts |= await self._converted(_TO_UTF8, stored)
        return [[texts.get(cell, cell) for cell in row] for row in rows]

    async def storable(self, names: Collection[str]) -> Collection[str]:
        """Leave out the names that the database's encoding lacks. No row has one, and a query for one would fail."""
        await self.open()
        if self._encoding in ("UTF8", "SQL_ASCII"):
            return names
        converted = await self._converted(_FROM_UTF8, [name.encode() for name in names])
        return [name for name in names if name.isascii() or name.encode() in converted]

    async def _converted(self, query: str, cells: Collection[bytes]) -> dict[bytes, str]:
        texts: dict[bytes, str] = {}
        if beyond_ascii := [cell for cell in cells if not cell.isascii()]:
            async with self.transaction() as session:
                await _convert(session, query, beyond_ascii, texts)
        return texts


async def _convert(session: Session, query: str, stored: list[bytes], texts: dict[bytes, str]) -> None:
    """Convert text on the server, whose codecs differ from Python's.

    If the conversion fails, split the list in halves to find and skip the invalid values.
    """

    async def convert_all() -> None:
        texts.update((cell, converted.decode()) for cell, converted in await session.fetch(query, stored))

    error = await session.in_savepoint(convert_all)
    if error and not sqlstate(error).startswith("22"):
        raise error
    if error and (half := len(stored) // 2):
        await _convert(session, query, stored[:half], texts)
        await _convert(session, query, stored[half:], texts)
