"""Nodes in the test process run on the same event loop as in production."""

from ..cli.conftest import pytest_asyncio_loop_factories

__all__ = ["pytest_asyncio_loop_factories"]
