"""Says which table or grant a source lacks, for its health and for ``check-config``. Its rows are taken anyway.

Only tables older than 0.5.0 keep a node from starting.
"""

import asyncio
import os
from collections.abc import Iterable

from ..base.errors import FencepostError
from ..outbox.status import Cause
from .settings import SourceSettings, as_source
from .table import SourceState, TablesTooOld, how_to_migrate

CHECK_S = 5
"""How long ``check-config`` waits for a database."""
_LOSES_ROWS = "so a lost disk would lose the commands that were enqueued since the last backup"
_LOSES_ENDINGS = "so a restore could execute commands that have failed or been cancelled since its backup"


def shortfall(name: str, source: SourceState) -> Cause | None:
    """What the tables lack for keeping rows and endings."""
    if source.can_keep_endings:
        return None
    reasons, steps = [], []
    if source.missing:
        reasons.append(f"it has no table {' or '.join(source.missing)}")
        steps.append(how_to_migrate(name))
    if source.ungranted:
        reasons.append(f"a missing grant or row security keeps its role out of {' and '.join(source.ungranted)}")
        steps.append(
            f"GRANT SELECT, INSERT, DELETE ON {', '.join(source.ungranted)} TO the nodes' role, "
            "and exempt it from row security there"
        )
    return Cause(f"{', and '.join(reasons)}, {_LOSES_ENDINGS if source.can_keep else _LOSES_ROWS}", "; ".join(steps))


async def table_warnings(sources: Iterable[SourceSettings], problems: list[str] | None = None) -> list[str]:
    """Look at the databases without writing to them. Leaves out the sources whose settings have a warning already.

    Raises :class:`TablesTooOld`, unless ``problems`` is given to collect those errors.
    """
    usable = [each for each in sources if not any(each.warnings(os.environ))]
    warnings = []
    for source, found in zip(usable, await asyncio.gather(*map(_look, usable)), strict=True):
        if isinstance(found, TablesTooOld):
            if problems is None:
                raise found
            problems.append(f"{found.message}; {found.next_step}")
        elif found:
            warnings.append(f"sources.{source.name}: {found}")
    return warnings


async def check_tables(sources: Iterable[SourceSettings]) -> None:
    """Raises :class:`TablesTooOld`, but nothing for a database that is unavailable.

    Every node calls this when it starts. If only the leader looked, the outage would begin at the handover.
    """
    await table_warnings(sources)


async def _look(source: SourceSettings) -> str | TablesTooOld:
    table = source.connector(os.environ)()
    try:
        with as_source(source.name):
            async with asyncio.timeout(CHECK_S):
                state = await table.look()
        return "; ".join(shortfall(source.name, state) or ()) if source.keep_ns else ""
    except TablesTooOld as error:
        return error
    except TimeoutError:
        return f"its tables were not checked, because the database has not answered within {CHECK_S} seconds"
    except FencepostError as error:
        return f"{error.message.removeprefix(f'source {source.name!r}: ')}; {error.next_step}".removesuffix("; ")
    finally:
        await table.close()
