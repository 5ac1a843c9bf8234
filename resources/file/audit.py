"""Reads the ledger of a file resource, for :func:`.audit.check_ledger`."""

from __future__ import annotations

from pathlib import Path

from ...base.errors import CheckFailed, FencepostError
from ..common.ledger.bounded_ledger import read_refusals
from ..common.ledger.records import Ledger
from .calls import Calls
from .store import FileStore


def read_ledger(path: Path | str, resource: str) -> Ledger:
    """Everything that the folder holds about ``resource``; nothing is written. Raises :class:`CheckFailed`."""
    store = FileStore(resource, str(path), "", 0, Calls())
    try:
        return store.load().ledger.read()._replace(refusals=read_refusals(resource, store.refusals()))
    except (OSError, ValueError, FencepostError) as error:
        raise CheckFailed(f"{path} cannot be read as a ledger: {error}", next_step="check the path") from error
