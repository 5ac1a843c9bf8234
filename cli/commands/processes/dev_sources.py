"""Prepares the databases of ``fencepost dev``. ``sources.agreement.cluster_ids`` says which it may take over."""

import os
import time
from collections.abc import Iterable
from pathlib import Path

from ....base.errors import ConfigurationError
from ....sources.agreement.cluster_ids import DEV_CLUSTER, dev_incarnation
from ....sources.agreement.events import LogState, NodeStarts, Why
from ....sources.agreement.messages import Messages
from ....sources.agreement.step import refusal
from ....sources.ownership import read_state
from ....sources.settings import SourceSettings, SqliteSource, create_table
from ....sources.table import Owner
from ....storage.directory.formatting import Identity
from ...app import Session


def new_identity(*, kept: bool) -> Identity:
    return Identity(DEV_CLUSTER, dev_incarnation(time.time_ns(), kept=kept), "n1", os.urandom(16).hex(), ("n1",))


async def prepare_sources(session: Session, sources: Iterable[SourceSettings], *, kept: bool) -> None:
    """Create the sources' tables. Raises :class:`ConfigurationError` if their rows are those of a real node."""
    for source in (each.resolved(os.environ) for each in sources):
        new = source.path if isinstance(source, SqliteSource) and not source.path.exists() else None
        log = LogState(Owner(DEV_CLUSTER, dev_incarnation(time.time_ns(), kept=kept), 0))
        refused = refusal(log, NodeStarts(source.name, await read_state(source)))
        if refused and refused.why is Why.KEPT_DIRECTORY:  # The node reports every other refusal itself.
            message, remedy = Messages(log, Path()).refusal(refused)
            raise ConfigurationError(message, next_step=remedy)
        await create_table(source)
        if new:
            session.render.notice(f"Created the database {new} for source {source.name!r}")
