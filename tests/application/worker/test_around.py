"""The hook around each call, in a node's process and in a worker."""

import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any

import pytest

from fencepost import ConfigurationError, Outbox, Retryable
from fencepost.outbox.resource import AttemptStatus

from ...resources.subjects import attempt_of, token
from .serving import execute, outbox_of, service


@asynccontextmanager
async def in_process(outbox: Outbox, guarantee: str = "keyed") -> AsyncIterator[Any]:
    resource = outbox._definition("shop", "cluster").resource
    await resource.open()
    try:
        yield resource
    finally:
        await resource.close()


def as_async(function: Any) -> Any:
    async def call(*arguments: Any) -> Any:
        return function(*arguments)

    return call


styles = pytest.mark.parametrize("style", [lambda function: function, as_async], ids=["plain", "async"])


@styles
@pytest.mark.parametrize("form", [in_process, service])
async def test_hooks_surround_handler_query_and_claim_on_their_thread(form: Any, style: Any) -> None:
    events = []

    def note(what: str) -> None:
        events.append((what, threading.get_ident()))

    function = style(lambda *_: note("call"))
    outbox = outbox_of(function, "fenced", query=function)
    outbox.claim(resource="shop")(function)

    @outbox.around
    def outer(context: Any) -> Iterator[None]:
        note(f"outer {context.token}")
        yield
        note("end")

    @outbox.around
    @contextmanager
    def inner(_: Any) -> Iterator[None]:
        note("inner")
        yield

    async with form(outbox, "fenced") as resource:
        await resource.claim(token(1), "n1")
        await execute(resource)
        await resource.query(attempt_of(None))
    assert [what for what, _ in events] == ["outer 1.1", "inner", "call", "end"] * 3
    assert all(len({thread for _, thread in events[start : start + 4]}) == 1 for start in (0, 4, 8))


@styles
async def test_hook_cannot_turn_a_failure_into_a_success(style: Any) -> None:
    def refuses(_: Any) -> Any:
        raise Retryable("no connection")

    def fails_to_commit(_: Any) -> Iterator[None]:
        yield
        raise OSError("commit failed")

    for hook, divisor, status in (
        (lambda _: suppress(ZeroDivisionError), 0, AttemptStatus.UNKNOWN),
        (fails_to_commit, 1, AttemptStatus.UNKNOWN),
        (refuses, 1, AttemptStatus.RETRY),
    ):
        outbox = outbox_of(style(lambda _, payload: 1 / payload))
        outbox.around(hook)
        async with in_process(outbox) as resource:
            assert (await execute(resource, divisor)).status is status


def test_async_hook_is_refused() -> None:
    with pytest.raises(ConfigurationError, match="cannot be async"):
        Outbox().around(in_process)
