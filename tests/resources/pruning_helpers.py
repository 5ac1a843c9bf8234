"""Checks of ledger pruning that apply to every prunable resource."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Protocol

import pytest

from fencepost.base.errors import StaleLeader
from fencepost.outbox.resource import AttemptStatus, PrunableResource, Resource
from fencepost.resources.common.ledger.audit import check_ledger
from fencepost.resources.common.ledger.records import Ledger

from .subjects import attempt, token


class Subject(Protocol):
    def node(self, name: str = "ledger", cluster_id: str = "cluster") -> Resource: ...

    def world(self, name: str = "ledger") -> list[str]: ...

    def ledger(self) -> Ledger: ...


def kept(subject: Subject, name: str = "ledger") -> list[str]:
    return [each.operation_id for each in subject.ledger().operations if each.resource == name]


@asynccontextmanager
async def claimed(*resources: Resource, term: int = 1) -> AsyncIterator[list[PrunableResource]]:
    async with AsyncExitStack() as closing_all:
        opened = []
        for resource in resources:
            assert isinstance(resource, PrunableResource)
            await resource.open()
            closing_all.push_async_callback(resource.close)
            await resource.claim(token(term), "n1")
            opened.append(resource)
        yield opened


async def all_forgotten(resource: PrunableResource, below: int, limit: int, term: int = 1) -> int:
    """Prune until nothing is left to prune below the index ``below``, and return the number of rounds."""
    rounds = 1
    while await resource.forget(token(term), "n1", below, limit):
        rounds += 1
    return rounds


async def check_forgetting(subject: Subject) -> None:
    async with claimed(subject.node("ledger"), subject.node("mail")) as (ledger, mail):
        for number in range(1, 21):
            await ledger.execute(token(1), "n1", [attempt(f"a{number}", number * 10)])
            await mail.execute(token(1), "n1", [attempt(f"m{number}", number * 10 + 1)])
        names = [f"a{number}" for number in range(1, 21)]
        assert await ledger.forget(token(1), "n1", 10, 4) is False, "nothing is below the first"
        assert kept(subject) == names
        assert await ledger.forget(token(1), "n1", 60, 1) is True
        assert kept(subject) == names[1:], "one at a time, where that is asked for"
        await all_forgotten(ledger, 60, 3)
        assert kept(subject) == names[5:], "what stands at 60 is not below it"
        await all_forgotten(ledger, 60, 3)
        await all_forgotten(ledger, 40, 3)
        assert kept(subject) == names[5:]
        known, forgotten = await ledger.execute(token(1), "n1", [attempt("a6", 60), attempt("a5", 50)])
        assert (known.replayed, forgotten.replayed) == (True, False), "why only those go that nobody attempts again"
        await all_forgotten(ledger, 10_000, 3)
        assert kept(subject) == ["a5"], "the newest stays: the order of acceptance counts on from it"
        await ledger.execute(token(1), "n1", [attempt("b", 210)])
        await all_forgotten(ledger, 10_000, 256)
        assert kept(subject) == ["b"]
        assert kept(subject, "mail") == [f"m{number}" for number in range(1, 21)]
        assert check_ledger(subject.ledger()) == []
        await ledger.claim(token(2), "n1")
        await ledger.execute(token(2), "n1", [attempt("c", 220)])
        assert check_ledger(subject.ledger()) == []


async def check_fence_and_incarnation(subject: Subject) -> None:
    async with claimed(subject.node(), subject.node()) as (old, new):
        await old.execute(token(1), "n1", [attempt("a", 1), attempt("b", 2)])
        await new.claim(token(2), "n2")
        with pytest.raises(StaleLeader):
            await old.forget(token(1), "n1", 100, 256)
        assert kept(subject) == ["a", "b"]
        assert [each.token for each in subject.ledger().refusals] == [token(1)]
        # The cluster was restored from a backup, so it has lost the earlier operations and reuses their log indexes.
        restored = token(1, incarnation=2)
        await new.claim(restored, "n2")
        await new.execute(restored, "n2", [attempt("c", 1), attempt("d", 2), attempt("e", 3)])
        assert await new.forget(restored, "n2", 100, 256) is False
        assert kept(subject) == ["a", "b", "e"]
        (again,) = await new.execute(restored, "n2", [attempt("b", 50)])
        assert (again.status, again.replayed) == (AttemptStatus.SUCCEEDED, True)
