"""What an async handler behind a plain decorator sees of its hook's ``threading.local``."""

import asyncio
import contextlib
import functools
import sqlite3
import threading
import types

import pytest

from fencepost.resources.python import hook_locals

from ...waiting import eventually_async
from ..subjects import token
from .support import run

local = threading.local()


def tenant():
    return getattr(local, "tenant", None)


def hook(context):
    local.tenant = context.operation_id
    try:
        yield
    finally:
        del local.tenant


class Tenant:
    state = local

    def __init__(self, context):
        self.name = context.operation_id

    def __enter__(self):
        self.state.tenant = self.name

    def __exit__(self, *_):
        del self.state.tenant


library = types.ModuleType("library")
library.activate = contextlib.contextmanager(hook)


def decorated(function):
    return lambda context, payload: function(context, payload)


@pytest.mark.parametrize(
    "around",
    [hook, Tenant, functools.partial(hook), lambda context: library.activate(context)],
    ids=["generator", "class", "partial", "library"],
)
async def test_decorator_and_handler_see_it_and_the_hook_runs_once(open_python, around):
    entered = []

    async def handler(context, seen_by_decorator):
        return [seen_by_decorator, tenant()]

    hooks = [lambda context: entered.append(1) or contextlib.nullcontext(), around]
    resource = await open_python(lambda context, _: handler(context, tenant()), around=hooks)
    assert ((await run(resource, name="a")).result, entered) == (b'["a","a"]', [1])


async def test_each_call_keeps_its_own_values_and_other_tasks_see_none(open_python):
    waiting, gate = [], asyncio.Event()

    async def handler(context, payload):
        local.tenant += "!"
        waiting.append(1)
        await gate.wait()
        return tenant()

    resource = await open_python(decorated(handler), around=[hook])
    calls = asyncio.gather(run(resource, name="a"), run(resource, name="b"))
    await eventually_async(lambda: len(waiting) == 2)
    meanwhile = tenant()
    gate.set()
    assert ([each.result for each in await calls], meanwhile, tenant()) == ([b'"a!"', b'"b!"'], None, None)


async def test_cancelled_handler_sees_it_while_it_cleans_up(open_python):
    seen = []

    async def handler(context, payload):
        try:
            seen.append(tenant())
            await asyncio.Event().wait()
        finally:
            seen.append(tenant())

    resource = await open_python(decorated(handler), around=[hook])
    running = asyncio.create_task(run(resource, name="a"))
    await eventually_async(lambda: seen)
    await resource.revoke(token(1))
    assert ((await running).error, seen) == ("its leader was deposed", ["a", "a"])


async def test_a_sqlite_connection_stays_on_its_thread(open_python):
    cache = threading.local()

    def connected(context):
        with contextlib.closing(sqlite3.connect(":memory:")) as cache.connection:
            yield

    async def handler(context, payload):
        return hasattr(cache, "connection")

    assert (await run(await open_python(decorated(handler), around=[connected]))).result == b"false"


def test_only_the_objects_that_a_hook_refers_to_are_found_and_the_search_is_bounded(monkeypatch):
    assert (hook_locals.locals_of([hook]), hook_locals.locals_of([contextlib.nullcontext])) == ([local], [])
    monkeypatch.setattr(hook_locals, "OBJECTS_MAX", 1)
    assert hook_locals.locals_of([hook]) == []
