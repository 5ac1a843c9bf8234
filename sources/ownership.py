"""Refuses to start a lone node on a data directory that does not belong with the application's database.

If a new deployment fails to start, the previous one keeps running, which is better than starting and then halting. The
node has not applied its log yet, so only the claim is compared here. The relay compares the rest.
"""

import os
from pathlib import Path

from ..base.errors import ConfigurationError, FencepostError
from ..storage.directory.formatting import Identity
from .agreement.events import LogState, NodeStarts
from .agreement.messages import Messages
from .agreement.step import refusal
from .settings import SourceSettings
from .table import Owner, SourceState

_ANY_TERM = 2**63


async def check_owner(source: SourceSettings, node: Identity, data_dir: Path) -> SourceState:
    """Read the source's side. Raises :class:`ConfigurationError` for another cluster or a later incarnation."""
    state = await read_state(source)
    check_claim(source.name, state, Owner(node.cluster_id, node.incarnation, _ANY_TERM), data_dir)
    return state


async def read_state(source: SourceSettings) -> SourceState:
    table = source.connector(os.environ)()
    try:
        return await table.state()
    except FencepostError:
        return SourceState()  # Start anyway. The relay reports an unavailable database or a missing table, and retries.
    finally:
        await table.close()


def check_claim(name: str, state: SourceState, own: Owner, data_dir: Path, written_ns: int = 0) -> None:
    """Raises :class:`ConfigurationError` if the table was claimed by another cluster, or after the token ``own``.

    ``written_ns`` is the time of the log's last entry.
    """
    log = LogState(own, now_ns=written_ns)
    if refused := refusal(log, NodeStarts(name, state)):
        message, remedy = Messages(log, data_dir).refused_start(refused)
        raise ConfigurationError(message, next_step=remedy)
