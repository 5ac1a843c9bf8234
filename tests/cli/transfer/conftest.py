import sys

import pytest


@pytest.fixture(autouse=True)
def own_import_path(monkeypatch):
    """``--on-connect`` adds the current directory, and later tests must not be able to import from there."""
    monkeypatch.setattr(sys, "path", list(sys.path))
