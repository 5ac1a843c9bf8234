"""Looks for a living cluster through the application's own connection, and writes nothing."""

from pathlib import Path

from ...outbox.sighting import Sighting
from ...resources.postgres.sighting import sighting_steps
from ...resources.sqlite import sighting as sqlite
from ...resources.sqlite.tables import HAS_TABLES, READ_NEWEST
from ...sources.drivers import Steps
from .transaction import Transaction


async def sight(name: str, opened: Transaction, *, watch: bool) -> Sighting:
    if not opened.is_sqlite:
        return await opened.run(lambda _: sighting_steps(watch=watch))
    file, progress = await opened.run(lambda _: _read_sqlite())
    if not file:
        return Sighting()  # The database is in memory.
    # Seeing no user proves nothing here, because a handler's connection may be open only while the handler runs.
    return sqlite.sight(name, Path(file), watch=watch)._replace(progress=progress, shows_users=False)


def _read_sqlite() -> Steps[tuple[str, str]]:
    [(file,)] = yield "SELECT file FROM pragma_database_list WHERE name = 'main'", ()
    return file, repr((yield READ_NEWEST, ())) if (yield HAS_TABLES, ()) else ""
