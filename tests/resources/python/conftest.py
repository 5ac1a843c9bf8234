from typing import Any

import pytest_asyncio

from fencepost import PythonEffect, PythonResource
from fencepost.outbox.resource import Guarantee

FOREVER_NS = 60_000_000_000


@pytest_asyncio.fixture
async def open_python():
    opened: list[PythonResource] = []

    async def make(handler: Any, *, timeout_ns: int = FOREVER_NS, **options: Any) -> PythonResource:
        options.setdefault("guarantee", Guarantee.KEYED)
        resource = PythonResource("mail", {"send": PythonEffect(handler, timeout_ns)}, **options)
        opened.append(resource)
        await resource.open()
        return resource

    yield make
    for resource in opened:
        await resource.close()
