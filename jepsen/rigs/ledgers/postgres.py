"""Reads the ledger of PostgreSQL resources."""

from ....base.errors import CheckFailed
from ....resources.common.ledger.audit import QUERIES, ledger_of
from ....resources.common.ledger.records import Ledger
from ....resources.common.tls import TlsFiles
from ....resources.postgres.connector import Connector, NoHost
from ....resources.postgres.url import UnusableUrl


async def read_ledger(url: str, tls: TlsFiles | None = None) -> Ledger:
    """Everything that the database's ``fencepost`` schema holds, read in one snapshot; nothing is written.

    For an ``ordered-lane`` resource, only the latest commands of each lane are still there. Raises :class:`CheckFailed`
    if there is no ledger to read.
    """
    import asyncpg

    try:
        connection = await Connector(url, tls=tls or TlsFiles(), timeout_s=10).connect(None, "fencepost", 60)
        try:
            async with connection.transaction(isolation="repeatable_read", readonly=True):
                return ledger_of(*[await connection.fetch(query.format("fencepost.")) for query in QUERIES])
        finally:
            await connection.close()
    except UnusableUrl as error:
        raise CheckFailed(f"the url {error}", next_step="correct the url") from None
    except (NoHost, asyncpg.PostgresError, asyncpg.InterfaceError, OSError, ValueError) as error:
        raise CheckFailed(
            f"the database cannot be read as a ledger: {error}", next_step="check the address and the permissions"
        ) from error
