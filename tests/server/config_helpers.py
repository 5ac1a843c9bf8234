"""A valid configuration file, and functions that load a file or list its problems."""

from pathlib import Path

import pytest

from fencepost.base.errors import ConfigurationError
from fencepost.server.config.file import load
from fencepost.server.config.settings import NodeConfiguration

GOOD = """\
[cluster]
id = "c1"
[node]
id = "n1"
data_dir = "n1"
peer = "127.0.0.1:7001"
client = "127.0.0.1:7101"
[peers]
n2 = "127.0.0.1:7002"
n3 = "[::1]:7003"
"""

BOOKS = '[deliveries.books]\nresource = "ledger"\neffect = "credit"\n'
LEDGER = """\
[resources.ledger]
kind = "sqlite"
path = "ledger.db"
[resources.ledger.effects.credit]
sql = "INSERT INTO entries(account, cents) VALUES (:account, :cents)"
"""


def read(tmp_path: Path, text: str, *overrides: str, **environment: str) -> NodeConfiguration:
    path = tmp_path / "n1.toml"
    path.write_text(text)
    return load(path, overrides=overrides, environment=environment)


def problems(tmp_path: Path, text: str, *overrides: str, **environment: str) -> list[str]:
    with pytest.raises(ConfigurationError) as raised:
        read(tmp_path, text, *overrides, **environment)
    return [line.removeprefix(f"{tmp_path}/") for line in raised.value.tried]
