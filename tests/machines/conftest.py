"""Nodes in the test process run on the same event loop as in production."""

from ..server.conftest import patient_leaders, pytest_asyncio_loop_factories

__all__ = ["patient_leaders", "pytest_asyncio_loop_factories"]
