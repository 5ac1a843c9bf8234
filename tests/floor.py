"""Lets a test make a log below the floor, as an earlier release would have left it."""

from contextlib import contextmanager

import pytest

from fencepost.api.handlers import levels
from fencepost.base.levels import FIRST_LEVEL
from fencepost.machines.applying import program


@contextmanager
def without_floor():
    """Meanwhile a cluster can be founded at any level, and no leader raises it."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(levels, "FLOOR_LEVEL", FIRST_LEVEL)
        yield


@contextmanager
def at_level(level):
    """Meanwhile a new cluster stays at this level, as one does that an earlier release has founded."""
    with without_floor(), pytest.MonkeyPatch.context() as patch:
        patch.setattr(levels, "SUPPORTED_LEVEL", level)
        if level < 9:
            patch.setattr(program, "RULES_VERSION", 3)
        yield
