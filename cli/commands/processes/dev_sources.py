"""Which databases ``fencepost dev`` may take over, and how it prepares them.

The user's databases outlive the node, and remember its cluster id and fencing token. So every new directory of ``dev``
gets the same cluster id with a higher incarnation. It can then take over a database from earlier runs, while one that
belongs to another cluster refuses it.

A directory that is kept may come to serve a real application. The last digits of the incarnation therefore say whether
the directory is thrown away, and such a node takes over only from its like.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterable
from contextlib import suppress

from ....base.errors import ConfigurationError, FencepostError
from ....runtime.sources.ownership import DEV_CLUSTER
from ....runtime.sources.settings import SourceSettings, SqliteSource, create_table
from ....runtime.sources.table import SourceState
from ....storage.directory.formatting import Identity
from ...app import Session

_STEP = 1000
"""A throw-away incarnation is a multiple of this. A kept one begins one higher, and each restore adds one."""
_FIRST_MARKED = 10**15
"""Lower incarnations are from releases before 0.5.0, which did not tell the two apart."""


def new_identity(*, kept: bool) -> Identity:
    return Identity(DEV_CLUSTER, time.time_ns() // 1_000_000 * _STEP + kept, "n1", os.urandom(16).hex(), ("n1",))


def is_of_kept_directory(memory: SourceState) -> bool:
    if (owner := memory.owner) is None or owner.cluster != DEV_CLUSTER:
        return False
    if owner.incarnation < _FIRST_MARKED:  # Those releases wrote no stamps, so this directory has outlived an upgrade.
        return bool(memory.stamp and memory.stamp.history)
    return owner.incarnation % _STEP != 0


async def prepare_sources(session: Session, sources: Iterable[SourceSettings], *, kept: bool) -> None:
    """Create the sources' tables. Raises :class:`ConfigurationError` if their rows are those of a real node."""
    for source in (each.resolved(os.environ) for each in sources):
        new = source.path if isinstance(source, SqliteSource) and not source.path.exists() else None
        if not (kept or new) and is_of_kept_directory(await _memory_of(source)):
            raise ConfigurationError(
                f"source {source.name!r} belongs to a node with a data directory, and dev would lose its rows",
                next_step="stop that node and pass its directory as --data-dir, or use another database; to abandon "
                "its commands, execute DELETE FROM fencepost_source",
            )
        await create_table(source)
        if new:
            session.render.notice(f"Created the database {new} for source {source.name!r}")


async def _memory_of(source: SourceSettings) -> SourceState:
    table = source.connector(os.environ)()
    try:
        with suppress(FencepostError):  # There is no table yet, or creating it will report the problem.
            return await table.state()
        return SourceState()
    finally:
        await table.close()
