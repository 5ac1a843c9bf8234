"""Fixtures for all storage tests."""

import pytest

from fencepost.storage.log import segments


@pytest.fixture(autouse=True)
def small_preallocation_step(monkeypatch: pytest.MonkeyPatch) -> None:
    """Preallocate a few sectors instead of a mebibyte, because each simulated crash copies the preallocated bytes."""
    monkeypatch.setattr(segments, "AHEAD_BYTES", 4096)
    monkeypatch.setattr(segments, "_ZEROS", bytes(4096))
