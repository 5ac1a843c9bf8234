"""Every shape of handler, by what it does, in every host: the outcome, and how often the handler and its hook ran."""

import asyncio
import functools
import sqlite3
import threading
import time
from collections import Counter, defaultdict
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing
from dataclasses import dataclass

import django
import msgspec
import pydantic
import pytest
from django.conf import settings as django_settings
from django.utils import timezone, translation
from sqlalchemy import NullPool
from sqlalchemy.ext.asyncio import create_async_engine

from fencepost import (
    Client,
    Command,
    Node,
    NodeSettings,
    Outbox,
    Permanent,
    Retry,
    Retryable,
    StaleLeader,
    Wait,
    Worker,
)
from fencepost.resources.python.runner import HandlerRunner
from fencepost.resources.service.adapter import ServiceEffect, ServiceResource
from fencepost.server.config.cluster_files import client_address
from fencepost.testing.cluster.local import free_peer_addresses

from ..resources.adapters import make_adapter
from ..waiting import eventually_async
from .worker.processes import SECRET
from .worker.serving import served

pytestmark = pytest.mark.slow

HOSTS = ["node", "single", "worker", "batch", "database"]
SHAPES = ["plain", "async", "decorated"]
TIMEOUT_S = 0.5

ERRORS = {"permanent": Permanent, "retryable": Retryable, "crash": OSError, "exit": SystemExit, "stale": StaleLeader}

# What the handler does: its state after one attempt at a keyed resource, the same in a database, and how often it ran.
TABLE = {
    "returns": ("succeeded", "succeeded", 1),
    "permanent": ("failed", "failed", 1),
    "retryable": ("dead", "dead", 1),
    "crash": ("in-doubt", "dead", 1),
    "exit": ("in-doubt", "dead", 1),
    "stale": ("in-doubt", "dead", 1),
    "generator": ("in-doubt", "dead", 1),
    "lazy": ("succeeded", "succeeded", 1),
    "async-lazy": ("succeeded", "succeeded", 1),
    "undecodable": ("dead", "dead", 0),
    "hook-before": ("in-doubt", "dead", 0),
    "hook-after": ("in-doubt", "succeeded", 1),
}


@dataclass
class Job:
    does: str

    def __post_init__(self):
        if self.does == "undecodable":
            raise LookupError(self.does)


class SelfClosing(sqlite3.Connection):
    """aiosqlite drops a connection unclosed if a stop cancels its opening, and Python warns of that.

    One that fencepost leaves open still fails the test, through aiosqlite's own warning.
    """

    def __del__(self):
        self.close()


def steps(*arguments):
    yield


async def async_steps():
    yield


GENERATORS = {"generator": steps, "lazy": steps, "async-lazy": async_steps}


class Application:
    def __init__(self, host, shape, folder, address):
        self.host, self.shape, self.folder, self.address = host, shape, folder, address
        self.can_cancel = shape == "async" or (shape == "decorated" and host != "database")
        self.counts, self.gate = defaultdict(Counter), threading.Event()

    def hook(self, context):
        self.counts[context.operation_id]["hook"] += 1
        try:
            if context.effect == "hook-before":
                raise OSError
            yield
            if context.effect == "hook-after":
                raise OSError
        finally:
            self.counts[context.operation_id]["left"] += 1

    def act(self, job):
        if job.does in ERRORS:
            raise ERRORS[job.does](job.does)
        return GENERATORS[job.does]() if job.does in GENERATORS else job.does

    def plain(self, context, job, *connection):
        self.counts[context.operation_id]["handler"] += 1
        if job.does == "waits":
            self.gate.wait(60)
        self.counts[context.operation_id]["cleaned"] += 1
        return self.act(job)

    async def awaiting(self, context, job, *connection):
        self.counts[context.operation_id]["handler"] += 1
        try:
            await eventually_async(lambda: job.does != "waits" or self.gate.is_set())
        finally:
            for _ in range(200):  # A second cancellation would arrive here.
                await asyncio.sleep(0)
            self.counts[context.operation_id]["cleaned"] += 1
        return self.act(job)

    def runs(self, name):
        """How often the handler and the hook ran, or None until each run has ended."""
        count = self.counts[name]
        ran = count["handler"], count["hook"]
        return ran if ran == (count["cleaned"], count["left"]) else None

    def as_decorator_of(self, function):
        inner = self.awaiting if self.can_cancel else self.plain
        return functools.update_wrapper(functools.partial(inner), function)

    def outbox(self, retry, timeout_s, concurrency):
        outbox, path = Outbox(), self.folder / "app.db"
        if self.host != "database":
            outbox.handlers("shop", guarantee="keyed", retry=retry, concurrency=concurrency)
        elif self.can_cancel:
            options = {"factory": SelfClosing}
            engine = create_async_engine(f"sqlite+aiosqlite:///{path}", poolclass=NullPool, connect_args=options)
            outbox.database("shop", connect=engine.connect, retry=retry)
        else:
            outbox.database("shop", connect=lambda: sqlite3.connect(path), retry=retry)
        outbox.around(self.hook)
        inner = self.awaiting if self.can_cancel else self.plain
        handler = functools.wraps(inner)(lambda *given: inner(*given)) if self.shape == "decorated" else inner
        for name in (*TABLE, "waits"):
            define = outbox.effect(name, resource="shop", payload=Job, timeout_s=timeout_s if name == "waits" else 30)
            define(self.as_decorator_of(steps) if name == "generator" else handler)
        return outbox

    @asynccontextmanager
    async def running(self, *, attempts=1, timeout_s=30, concurrency=16, **options):
        retry = Retry(max_attempts=attempts, backoff_s=0.01, backoff_max_s=0.01)
        outbox, data, client = (
            self.outbox(retry, timeout_s, concurrency),
            self.folder / "data",
            client_address(self.address),
        )
        async with AsyncExitStack() as stack:
            if self.host in ("worker", "batch"):
                worker = stack.enter_context(closing(Worker(outbox, secret=SECRET)))
                service = {
                    "url": await stack.enter_async_context(served(worker.asgi())),
                    "effects": dict.fromkeys((*TABLE, "waits"), ServiceEffect()),
                    "batch_limit": 16 if self.host == "batch" else 1,
                }
                outbox = Outbox()
                resource = make_adapter(ServiceResource, "shop", guarantee_name="keyed", secret=SECRET, **service)
                outbox.attach("shop", lambda cluster_id: resource, retry=retry)
            if self.host == "single":
                single = Node.single(data, outbox=outbox, address=self.address, http=False, **options)
                self.node = (await stack.enter_async_context(single)).node
            else:
                settings = NodeSettings(
                    cluster_id="c", node_id="n1", data_dir=data, peer=self.address, client=client, **options
                )
                self.node = await stack.enter_async_context(Node(settings, outbox=outbox))
                self.node._started.server.loop.campaign()
            stack.callback(self.gate.set)
            await self.node.wait_for_leader()
            self.client = await stack.enter_async_context(Client([client]))
            yield

    async def commit(self, name, within_s=3600):
        command = Command(name, "shop", name, "", {"does": name}, deadline_ns=time.time_ns() + int(within_s * 1e9))
        await self.client.submit(command, wait=Wait.COMMITTED, timeout_s=10)

    async def submit(self, *names, **options):
        """The commands become due together, so that they share a batch if the host has batches."""
        await self.client.pause("shop")
        for name in names:
            await self.commit(name, **options)
        await self.client.resume("shop")

    async def state(self, name):
        return (await self.client.get(name, wait=True)).state

    async def begin_waiting(self):
        await self.submit("returns", "waits")
        await eventually_async(lambda: self.counts["waits"]["handler"])


@pytest.fixture
def app(host, shape, tmp_path):
    with ExitStack() as stack:
        yield Application(host, shape, tmp_path, free_peer_addresses(["a"], reserved=stack)["a"])


def everywhere(test):
    return pytest.mark.parametrize("host", HOSTS)(pytest.mark.parametrize("shape", SHAPES)(test))


@everywhere
async def test_handler_that_returns_or_raises(app):
    async with app.running():
        term = app.node.status.term
        await app.submit(*TABLE)
        found = {name: (await app.state(name), app.runs(name)) for name in TABLE}
        assert app.node.status.term == term
    assert found == {name: (row[app.host == "database"], (row[2], 1)) for name, row in TABLE.items()}


@everywhere
async def test_handler_that_hangs(app):
    async with app.running(timeout_s=TIMEOUT_S):
        await app.begin_waiting()
        assert await app.state("waits") == ("dead" if app.host == "database" else "in-doubt")
        assert await app.state("returns") == "succeeded"
        if not app.can_cancel:
            app.gate.set()
        assert await eventually_async(lambda: app.runs("waits")) == (1, 1)


@everywhere
async def test_handler_that_overruns(app, monkeypatch):
    def begin(runner, leader, attempt, timeout_s=None, *more, begin=HandlerRunner.begin, **named):
        is_first = (attempt.operation_id, attempt.number) == ("waits", 1)
        return begin(runner, leader, attempt, TIMEOUT_S if is_first else timeout_s, *more, **named)

    async def is_retried():
        return (await app.client.get("waits")).attempt > 1

    monkeypatch.setattr(HandlerRunner, "begin", begin)
    async with app.running(attempts=9):
        await app.begin_waiting()
        await eventually_async(is_retried)
        app.gate.set()
        assert await app.state("waits") == "succeeded"
    # A thread's late result is used, unless its transaction was rolled back.
    assert app.runs("waits") == ((2, 2) if app.can_cancel or app.host == "database" else (1, 1))


@everywhere
async def test_handler_that_ends_during_a_stop_is_recorded(app):
    waits_for_thread = not app.can_cancel and app.host not in ("worker", "batch")
    async with app.running(drain_timeout_s=0.001 if waits_for_thread else 30):
        await app.begin_waiting()
        stopping = asyncio.create_task(app.node.close())
        assert not (await asyncio.wait([stopping], timeout=0.2))[0]
        if waits_for_thread:  # The wait may be long, so the node still accepts commands.
            await app.commit("permanent")
        app.gate.set()
        await stopping
    async with app.running():
        assert (await app.state("waits"), app.runs("waits")) == ("succeeded", (1, 1))


@pytest.mark.parametrize("host", ["node", "single", "database"])
@pytest.mark.parametrize("shape", SHAPES)
async def test_handler_that_outlasts_a_stop_is_cancelled_once_or_times_out(app, monkeypatch):
    monkeypatch.setattr("fencepost.server.assembly.RECORD_S", 0.05)
    async with app.running(drain_timeout_s=0.001, timeout_s=60 if app.can_cancel else TIMEOUT_S):
        await app.begin_waiting()
        async with asyncio.timeout(20):
            await app.node.close()
        assert app.runs("waits") == ((1, 1) if app.can_cancel else None)


@pytest.mark.parametrize("host", ["worker", "batch"])
@pytest.mark.parametrize("shape", ["plain", "decorated"])
async def test_handler_that_waited_for_a_thread_does_not_start_after_its_deadline(app):
    async with app.running(concurrency=1):
        await app.begin_waiting()
        await app.submit("crash", "exit", within_s=1)
        await app.submit("permanent")
        # This command never starts, so its end shows that the earlier deadlines have passed.
        await app.commit("undefined", within_s=1.1)
        await app.state("undefined")
        app.gate.set()
        found = [(await app.state(name), app.runs(name)) for name in ("crash", "exit", "permanent")]
    assert found == [("dead", (0, 0)), ("dead", (0, 0)), ("failed", (1, 1))]


@everywhere
async def test_language_and_time_zone_do_not_reach_the_next_call(app, monkeypatch):
    if not django_settings.configured:
        django_settings.configure(LOGGING_CONFIG=None, TIME_ZONE=None)
    monkeypatch.setattr(django_settings, "TIME_ZONE", "UTC")
    django.setup()
    seen = []

    def act(job):
        seen.append((translation.get_language(), timezone.get_current_timezone_name()))
        translation.activate("de")
        timezone.activate("Asia/Tokyo")

    app.act = act
    async with app.running(concurrency=1):
        for name in ("returns", "crash", "exit"):
            await app.commit(name)
            assert await app.state(name) == "succeeded"
    assert seen == [("en-us", "UTC")] * 3


class Model(pydantic.BaseModel):
    does: str
    note: str = ""
    other: str = pydantic.Field(validation_alias=pydantic.AliasChoices("other", "another"))


class Completed(Model):
    @pydantic.model_validator(mode="before")
    @classmethod
    def complete(cls, given):
        return {"does": "nothing", **given}


class Renamed(msgspec.Struct, rename="upper"):
    does: str
    note: str = ""


@pytest.mark.parametrize(
    ("payload", "fields"),
    [
        (Job, ["does"]),
        (Model, ["does"]),
        (Renamed, ["DOES"]),
        (Completed, []),
        (pydantic.RootModel[dict], []),
        (dict, []),
    ],
)
def test_resource_names_the_fields_that_a_typed_payload_certainly_needs(payload, fields):
    outbox = Outbox()
    outbox.handlers("shop", guarantee="keyed")
    outbox.effect("work", resource="shop", payload=payload)(lambda context, payload: None)
    assert outbox._definition("shop", "c").resource._required_fields("work") == fields
