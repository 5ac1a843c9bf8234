import pytest

from .support import Stores


@pytest.fixture(params=["all", None], ids=["all", "default"])
def either_mode(request, monkeypatch):
    monkeypatch.setattr(Stores, "apply_on", request.param)
