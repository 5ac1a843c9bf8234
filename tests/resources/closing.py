"""``contextlib.aclosing`` for resources, whose method is called ``close``."""

from contextlib import asynccontextmanager


@asynccontextmanager
async def closing(resource):
    try:
        yield resource
    finally:
        await resource.close()
