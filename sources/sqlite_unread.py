"""Notices that an application enqueues into another SQLite file than its node reads. Only the application can tell."""

import os
from collections.abc import Collection
from contextlib import suppress

from ..base.errors import FencepostError
from ..base.logs import get_logger
from .drivers import Database, Steps
from .settings import SourceSettings, SqliteSource, UrlSource

_LOG = get_logger("fencepost.sources")


def check_file(sources: Collection[SourceSettings], database: Database) -> Steps[None]:
    """Log an error if the connection is to SQLite, and has opened the file of none of the sources."""
    if not database.sqlite:
        return
    files = [file for (file,) in (yield "SELECT file FROM pragma_database_list", ()) if file]
    # The environment or the current directory may have changed since the node started. Nothing is known then.
    with suppress(FencepostError, OSError):
        resolved = [each.resolved(os.environ) if isinstance(each, UrlSource) else each for each in sources]
        paths = [each.path for each in resolved if isinstance(each, SqliteSource)]
        if files and not any(path.samefile(file) for path in paths for file in files):
            error = f"rows go to {files[0]}, which no source of this outbox reads"
            step = "give outbox.source the database to which the application writes"
            _LOG.error("needs_attention", cause="unread-table", error=error, next_step=step)
