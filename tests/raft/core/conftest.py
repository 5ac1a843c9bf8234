import pytest

from .cluster import OPEN_WORLDS


@pytest.fixture(autouse=True)
def close_worlds():
    with OPEN_WORLDS:
        yield
