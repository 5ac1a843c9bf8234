"""Tells a lone node before its start whether its data directory still belongs with the application's database."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

from ...base.errors import ConfigurationError, FencepostError
from ...storage.directory.formatting import Identity
from .settings import SourceSettings
from .table import Owner

DEV_CLUSTER = "dev"
"""The cluster id of every node that ``fencepost dev`` founds."""


async def check_owner(source: SourceSettings, node: Identity, data_dir: Path) -> Owner | None:
    """Return the table's owner. Raises :class:`ConfigurationError` for another cluster or a later incarnation."""
    table = source.connector(os.environ)()
    try:
        owner = await table.owner()
    except FencepostError:
        return None  # The relay reports a database that is unavailable or has no table, and keeps trying.
    finally:
        await table.close()
    if owner is None or (owner.cluster == node.cluster_id and owner.incarnation <= node.incarnation):
        return owner
    if owner.cluster == node.cluster_id:
        raise overtaken(source.name, owner, data_dir, "another data directory, or by fencepost dev without one")
    step = "use the data directory that has that cluster's commands, which fencepost dev takes as --data-dir"
    if owner.cluster == DEV_CLUSTER:
        step = "run fencepost dev once with an empty --data-dir, and then use that directory for both"
    raise ConfigurationError(
        f"source {source.name!r} belongs to cluster {owner.cluster!r}, and this node does not",
        next_step=f"{step}; or, to abandon that cluster, execute DELETE FROM fencepost_source, start the node, and run "
        f"fencepost resource release for each resource that reports WRONG_CLUSTER",
    )


def overtaken(source: str, owner: Owner, data_dir: Path, by: str) -> ConfigurationError:
    """A forced recovery is the way on, because it treats the unfinished commands as possibly executed."""
    return ConfigurationError(
        f"source {source!r} was used since with {by}",
        next_step="use that directory if you have it; to go on with this one:  fencepost cluster recover --unsafe "
        f"--data-dir {shlex.quote(str(data_dir))} --incarnation {owner.incarnation + 1}",
    )
