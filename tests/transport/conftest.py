"""Every socket test runs on both event loops: by default on the production one, and in `endure` on the other.

A node process runs on uvloop. The command line's client, the proxy and most host programs run on asyncio's loop.
"""

import asyncio

import pytest
import uvloop


def pytest_asyncio_loop_factories():
    return {"uvloop": uvloop.new_event_loop, "asyncio": asyncio.new_event_loop}


def pytest_itemcollected(item):
    other = "uvloop" if "client" in f"{item.path.parent.name}/{item.path.name}" else "asyncio"
    if hasattr(item, "callspec") and other in item.callspec.id.split("-"):
        item.add_marker(pytest.mark.endure)
