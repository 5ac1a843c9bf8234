"""Directories as release 0.8.0 left them after a restore or recovery without ``--hold``."""

from pathlib import Path

from fencepost.base.holds import HOLD_ORIGIN
from fencepost.storage.directory.formatting import IDENTITY, write_identity
from fencepost.storage.directory.identity import read_identity


def as_if_never_held(disk, path):
    identity = read_identity(disk, path := Path(path))
    write_identity(disk, path / IDENTITY, identity._replace(origin=identity.origin.removeprefix(HOLD_ORIGIN)))
