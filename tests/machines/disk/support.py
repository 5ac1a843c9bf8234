"""A fake machine on disk, whose files a test can copy, lose and roll back."""

import asyncio
import functools
from collections import defaultdict
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field

from fencepost import DiskStateMachine, ProposalRejected
from fencepost.testing import Cluster, simulate

EMPTY = (0, {})


@dataclass
class Files:
    written: tuple = EMPTY
    """The balance and the bookmarks."""
    synced: tuple = EMPTY
    calls: list = field(default_factory=list)
    hooks: dict = field(default_factory=dict)
    """By method, a function that runs at its start."""


class Account(DiskStateMachine):
    def __init__(self, files):
        self.files = files

    def called(self, method):
        self.files.calls.append(method)
        self.files.hooks.get(method, int)()

    def open(self):
        self.balance, bookmarks = self.files.written
        return bookmarks.values()

    def apply(self, context, cents: int) -> int:
        self.called("apply")
        if self.balance + cents < 0:
            raise ProposalRejected(f"only {self.balance} left")
        self.balance += cents
        return self.balance

    def commit(self, index, bookmark, keep_from):
        self.called("commit")
        kept = {at: each for at, each in self.files.written[1].items() if at >= keep_from}
        self.files.written = self.balance, kept | {index: bookmark}

    def sync(self):
        self.called("sync")
        self.files.synced = self.files.written

    def view(self):
        return nullcontext(self.files.written[0])

    @contextmanager
    def snapshot(self):
        self.called("snapshot")
        yield [b"%100000d" % self.balance]
        self.called("release")

    def restore(self, chunks, index, bookmark):
        self.called("restore")
        self.balance = int(b"".join(chunks))
        self.files.written = self.balance, {index: bookmark}

    def state_digest(self):
        return b"%d" % self.balance

    def close(self):
        self.called("close")


def accounts(nodes, files=None, **options):
    files = defaultdict(Files) if files is None else files
    cluster = Cluster(nodes, machine=lambda path: Account(files[path.stem]), **{"retained_entries": 1, **options})
    cluster.files = files
    return cluster


async def deposit(node, times):
    for _ in range(times):
        await node.propose(1)


def simulated(test):
    """Run an async test on virtual time."""

    @functools.wraps(test)
    def run(**arguments):
        simulate(test(**arguments), timeout_s=300)

    return run


async def pass_time(seconds):
    assert asyncio.get_running_loop().simulated
    await asyncio.sleep(seconds)
