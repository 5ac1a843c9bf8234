"""Nodes in the test process run on the same event loop as in production."""

from ..cli.conftest import pytest_asyncio_loop_factories
from .elections import patient_leaders

__all__ = ["patient_leaders", "pytest_asyncio_loop_factories"]
