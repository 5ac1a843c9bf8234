"""A worker on the test's own loop, and a leader's resource that calls it over a real connection."""

import io
import json
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from typing import Any

from starlette.types import ASGIApp

from fencepost import Outbox, Worker
from fencepost.outbox.resource import AttemptOutcome
from fencepost.resources.service.adapter import ServiceEffect, ServiceResource
from fencepost.transport.http.port import HttpPort

from ...project.documents import blocks
from ...project.tree import ROOT
from ...resources.adapters import make_adapter
from ...resources.subjects import attempt_of, token
from .processes import SECRET


@asynccontextmanager
async def served(app: ASGIApp) -> AsyncIterator[str]:
    port = HttpPort("127.0.0.1:0", app, body_bytes_max=32 << 20)
    await port.start()
    try:
        yield f"http://{port.address}"
    finally:
        await port.close()


@asynccontextmanager
async def leader(url: str, guarantee: str = "keyed", **options: Any) -> AsyncIterator[ServiceResource]:
    """Yield the leader's side of the resource ``shop``. It is open, but its fence has not been claimed."""
    effects = options.pop("effects", {"credit": ServiceEffect(), "refund": ServiceEffect()})
    options = {"secret": " ".join(options.pop("secrets", [SECRET])), "allow_duplicates": True, **options}
    resource = make_adapter(ServiceResource, "shop", url=url, effects=effects, guarantee_name=guarantee, **options)
    await resource.open()
    try:
        yield resource
    finally:
        await resource.close()


@asynccontextmanager
async def service(outbox: Outbox, guarantee: str = "keyed", **options: Any) -> AsyncIterator[ServiceResource]:
    with closing(Worker(outbox, secret=SECRET)) as worker:
        async with served(worker.asgi()) as url, leader(url, guarantee, **options) as resource:
            yield resource


def outbox_of(handler: Any, guarantee: str = "keyed", concurrency: int = 16, **options: Any) -> Outbox:
    outbox = Outbox()
    outbox.handlers("shop", guarantee=guarantee, allow_duplicates=True, concurrency=concurrency)
    outbox.effect("credit", resource="shop", payload=Any, **options)(handler)
    return outbox


async def execute(resource: Any, payload: Any = None, operation_id: str = "a", **fields: Any) -> AttemptOutcome:
    (outcome,) = await resource.execute(token(1), "n1", [attempt_of(payload, operation_id, **fields)])
    return outcome


def through_wsgi(worker, method, body=b"", *, chunked=False):
    statuses = []
    framing = {"wsgi.input_terminated": True} if chunked else {"CONTENT_LENGTH": str(len(body))}
    request = {"REQUEST_METHOD": method, "wsgi.input": io.BytesIO(body), **framing}
    (reply,) = worker.wsgi()(request, lambda status, _: statuses.append(status))
    return statuses[0], reply


def documented_call(**changes: Any) -> bytes:
    page = blocks(ROOT / "docs/reference/service-protocol.md", ROOT)
    example = next(block.text for block in page if block.language == "json")
    return (
        json.dumps({**json.loads(example), "time": int(time.time()), "deadline": time.time() + 31, **changes})
        .replace("charge", "credit")
        .encode()
    )
