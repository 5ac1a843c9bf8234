"""Finds room for a working copy of a database, without depending on a directory for temporary files."""

import os
import shutil
import sqlite3
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from ....base.errors import StorageError, StorageFull
from ....storage.failures import is_full
from ..failures import code_of

PREFIX = "fencepost-work-"


def usual_folders() -> list[Path]:
    return [Path(os.environ.get("TMPDIR") or "/tmp"), Path("/var/tmp")]


@contextmanager
def work_folder(candidates: Iterable[Path], size_bytes: int) -> Iterator[Path]:
    """A private folder in the first candidate that can take so many bytes. Raises :class:`StorageError`."""
    tried = []
    for parent in dict.fromkeys(candidates):
        try:
            if (free := shutil.disk_usage(parent).free) < size_bytes:
                tried.append(f"{parent}: {free:,} bytes are free")
                continue
            made = tempfile.TemporaryDirectory(prefix=PREFIX, dir=parent.absolute())
        except OSError as error:
            tried.append(f"{parent}: {error.strerror}")
            continue
        with made as folder:
            yield Path(folder)
        return
    raise StorageError(
        f"there is no room for a working copy of {size_bytes:,} bytes",
        tried=tried,
        next_step="free space in one of these folders, or set TMPDIR to another",
    )


@contextmanager
def working(doing: str, folder: Path) -> Iterator[None]:
    """Name the folder if a step fails. The usual messages would tell the user to start a node again."""
    try:
        yield
    except (OSError, sqlite3.Error) as error:
        if code_of(error) == sqlite3.SQLITE_INTERRUPT:  # SQLite has swallowed the signal's exception.
            raise KeyboardInterrupt from None
        if is_full(error) if isinstance(error, OSError) else code_of(error) == sqlite3.SQLITE_FULL:
            remedy = f"make room for the database twice in {folder}, and try again"
            raise StorageFull(f"no space left while {doing}", next_step=remedy) from error
        raise StorageError(
            f"{doing} failed: {error}", next_step=f"check the space, the permissions and the device of {folder}"
        ) from error
