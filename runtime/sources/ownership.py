"""Refuses to start a lone node on a data directory that does not belong with the application's database.

A release that fails leaves its predecessor running, which is better than one that starts and halts. Before its start
the node has not applied its log, so only the claim is compared here. The relay compares the rest.
"""

from __future__ import annotations

import os
import shlex
from pathlib import Path

from ...base.errors import ConfigurationError, FencepostError, WrongCluster
from ...storage.directory.formatting import Identity
from .agreement.comparison import DEV_CLUSTER, Log, compare, is_overtaken
from .settings import SourceSettings
from .table import Owner, SourceState

__all__ = ["DEV_CLUSTER", "check_claim", "check_owner"]

_ANY_TERM = 2**63


async def check_owner(source: SourceSettings, node: Identity, data_dir: Path) -> SourceState:
    """Read the source's side. Raises :class:`ConfigurationError` for another cluster or a later incarnation."""
    table = source.connector(os.environ)()
    try:
        memory = await table.state()
    except FencepostError:
        return SourceState()  # The relay reports a database that is unavailable or has no table, and keeps trying.
    finally:
        await table.close()
    check_claim(source.name, memory, Owner(node.cluster_id, node.incarnation, _ANY_TERM), data_dir)
    return memory


def check_claim(name: str, memory: SourceState, own: Owner, data_dir: Path, written_ns: int = 0) -> None:
    """Raises :class:`ConfigurationError` if the table was claimed by another cluster, or after the token ``own``.

    ``written_ns`` is the time of the log's last entry.
    """
    try:
        compare(name, memory, Log(own))
    except WrongCluster as error:
        raise ConfigurationError(error.message, next_step=error.next_step) from None
    if memory.owner and is_overtaken(memory, own):
        other = "a newer copy of this data directory"
        if memory.owner.incarnation > own.incarnation:
            other = "another data directory, or by fencepost dev without one"
        elif memory.stamp and memory.stamp.history and memory.stamp.serial <= written_ns:
            return  # An older copy may have claimed the table and taken nothing. Only the relay can tell.
        counted = (
            f", which had {stamp.unfinished} unfinished commands" if (stamp := memory.stamp) and stamp.history else ""
        )
        # A forced recovery is the way on, because it treats the unfinished commands as possibly executed.
        raise ConfigurationError(
            f"source {name!r} was used since with {other}{counted}",
            next_step="use that directory if you have it; to go on with this one:  fencepost cluster recover --unsafe "
            f"--data-dir {shlex.quote(str(data_dir))} --incarnation {memory.owner.incarnation + 1}",
        )
