"""Nodes composed in the test process run on the loop that ships."""

from ..cli.conftest import pytest_asyncio_loop_factories

__all__ = ["pytest_asyncio_loop_factories"]
