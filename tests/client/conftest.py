"""The clients' tests run on both event loops, as those of the transport do."""

from ..transport.conftest import pytest_asyncio_loop_factories, pytest_itemcollected

__all__ = ["pytest_asyncio_loop_factories", "pytest_itemcollected"]
