"""A state machine, typed effects, and a cluster that runs them."""

import json
import threading
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from fencepost import Effect, EffectContext, Outbox, Permanent, Retry, Retryable
from fencepost.storage.directory.identity import make_root, take_lock
from fencepost.storage.disk import RealDisk
from fencepost.testing import Cluster

from ..server.elections import CALM_S, electing


@dataclass(frozen=True)
class Add:
    name: str
    by: int


class Counters:
    """A state machine that keeps one sum per name. ``apply`` fails for the name ``poison``."""

    def __init__(self) -> None:
        self.values: dict[str, int] = {}
        self.applied: list[int] = []

    def apply(self, index: int, term: int, command: Add) -> int:
        if command.name == "poison":
            raise RuntimeError("cannot take it")
        self.applied.append(index)
        self.values[command.name] = self.values.get(command.name, 0) + command.by
        return self.values[command.name]

    def snapshot(self) -> Iterable[bytes]:
        return [json.dumps(self.values).encode()]

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.values = json.loads(b"".join(chunks))


@dataclass(frozen=True)
class Mail:
    to: str
    cents: int


@dataclass(frozen=True)
class Sent:
    text: str
    attempt: int


class Post:
    """A fake mail service that deduplicates by key. All nodes of a test share it."""

    def __init__(self) -> None:
        self.sent: dict[str, Mail] = {}
        self.calls: list[tuple[str, int]] = []
        self.threads: set[str] = set()
        self.gate = threading.Event()
        """Sending a mail to the recipient ``held`` blocks until this event is set."""

    def send(self, context: EffectContext, mail: Mail) -> Sent:
        self.calls.append((context.operation_id, context.attempt))
        self.threads.add(threading.current_thread().name)
        if mail.to == "nobody":
            raise Permanent("no such address")
        if mail.to == "slow" and context.attempt < 3:
            raise Retryable("not now")
        if mail.to == "held":
            assert self.gate.wait(20)
        self.sent.setdefault(context.operation_id, mail)
        return Sent(f"{mail.to} {mail.cents}", context.attempt)


def mailing(post: Post, **options: Any) -> tuple[Outbox, Effect[Mail, Sent]]:
    outbox = Outbox(**options)
    outbox.handlers("mail", guarantee="keyed", retry=Retry(backoff_s=0.001))

    @outbox.effect("send", resource="mail", payload=Mail)
    async def send(context: EffectContext, mail: Mail) -> Sent:
        return post.send(context, mail)

    return outbox, send


def hold_directory(settings):
    make_root(RealDisk(), settings.data_dir)
    return take_lock(RealDisk(), settings.data_dir).release


def counting(folder: Path, nodes: int = 1, **options: Any) -> Cluster[Counters]:
    return Cluster(nodes, machine=Counters, folder=folder, cluster_id="embedded", **options)


@asynccontextmanager
async def calm(folder: Path, nodes: int, **options: Any) -> AsyncIterator[Cluster[Counters]]:
    """Like :func:`counting`, but a leader keeps leading until the test replaces it."""
    async with (
        counting(folder, nodes, election_timeout_s=CALM_S, **options) as cluster,
        electing(lambda: [node._started.server for node in cluster.nodes.values()]),
    ):
        yield cluster
