"""Reads the ledger of a file resource."""

import json
from pathlib import Path

from ....base.errors import CheckFailed, FencepostError
from ....resources.common.ledger.records import Ledger
from ....resources.file.calls import Calls
from ....resources.file.store import FileStore
from .bounded import read_bounded, read_refusals


def read_ledger(path: Path | str, resource: str) -> Ledger:
    """Everything that the folder holds about ``resource``; nothing is written. Raises :class:`CheckFailed`."""
    store = FileStore(resource, str(path), "", 0, Calls())
    try:
        refusals = read_refusals(resource, _refusal_rows(Path(store._at("refusals"))))
        return read_bounded(resource, store.load().ledger)._replace(refusals=refusals)
    except (OSError, ValueError, FencepostError) as error:
        raise CheckFailed(f"{path} cannot be read as a ledger: {error}", next_step="check the path") from error


def _refusal_rows(path: Path) -> list[list[object]]:
    """The rows that :meth:`FileStore.note_refusal` was given. It stores the time first."""
    try:
        return [[*rest, time] for time, *rest in map(json.loads, path.read_bytes().splitlines())]
    except FileNotFoundError:
        return []
