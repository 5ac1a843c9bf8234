"""Lets a test make a log below the floor, as an earlier release would have left it."""

from contextlib import contextmanager

import pytest

from fencepost.api.handlers import levels
from fencepost.base.levels import FIRST_LEVEL


@contextmanager
def without_floor():
    """Meanwhile a cluster can be founded at any level, and no leader raises it."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(levels, "FLOOR_LEVEL", FIRST_LEVEL)
        yield
