"""Rows of operations that the cluster has forgotten are pruned, on real files and servers."""

import random
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import cast

import pytest

from fencepost.base.errors import ResourceUnavailable
from fencepost.outbox.resource import Resource
from fencepost.resources.common.ledger.pruning import Row, choose_pruned
from fencepost.resources.postgres.tables import Dedupe
from fencepost.resources.sqlite.adapter import SqliteResource
from fencepost.resources.sqlite.effect import SqliteEffect

from ..servers.postgres import PostgresServer, postgres, postgres_server
from .adapters import make_adapter
from .pruning_helpers import all_forgotten, check_fence_and_incarnation, check_forgetting, claimed, kept
from .server_subjects import PostgresSubject
from .subjects import MAIL, SCHEMA, SqliteSubject, attempt, token

__all__ = ["postgres", "postgres_server"]


async def test_sqlite_prunes_the_rows_of_forgotten_operations(tmp_path: Path) -> None:
    await check_forgetting(SqliteSubject(tmp_path))


async def test_sqlite_pruning_respects_the_fence_and_the_incarnation(tmp_path: Path) -> None:
    await check_fence_and_incarnation(SqliteSubject(tmp_path))


@pytest.mark.slow
@pytest.mark.servers
async def test_postgres_prunes_the_rows_of_forgotten_operations(postgres: PostgresServer) -> None:
    await check_forgetting(PostgresSubject(postgres, Dedupe.TABLE))


@pytest.mark.servers
@pytest.mark.endure
async def test_postgres_pruning_respects_the_fence_and_the_incarnation(postgres: PostgresServer) -> None:
    await check_fence_and_incarnation(PostgresSubject(postgres, Dedupe.TABLE))


@pytest.mark.servers
@pytest.mark.endure
async def test_postgres_ordered_lanes_keep_their_latest_rows(postgres: PostgresServer) -> None:
    subject = PostgresSubject(postgres, Dedupe.ORDERED_LANE)
    async with claimed(subject.node()) as (resource,):
        for number in range(1, 6):
            batch = [attempt(f"k{number}", number * 10, lane="k"), attempt(f"a{number}", number * 10 + 1)]
            await resource.execute(token(1), "n1", batch)
        await all_forgotten(resource, 1000, 4)
        assert kept(subject) == ["k1", "k2", "k3", "k4", "k5", "a5"]


async def test_a_locked_file_is_pruned_later(tmp_path: Path) -> None:
    subject = SqliteSubject(tmp_path)
    resource = make_adapter(
        SqliteResource,
        "ledger",
        path=subject.path,
        effects={"credit": SqliteEffect(MAIL)},
        schema=SCHEMA,
        busy_timeout_ms=1,
    )
    async with claimed(cast(Resource, resource)) as (forgetful,):
        await forgetful.execute(token(1), "n1", [attempt(f"a{number}", number) for number in range(1, 6)])
        with closing(sqlite3.connect(subject.path, isolation_level=None)) as other:
            other.execute("BEGIN IMMEDIATE")
            with pytest.raises(ResourceUnavailable):
                await forgetful.forget(token(1), "n1", 4, 256)
            other.execute("ROLLBACK")
        assert len(kept(subject)) == 5
        await forgetful.forget(token(1), "n1", 4, 256)
        assert kept(subject) == ["a4", "a5"]


@pytest.mark.parametrize("seed", range(20))
def test_exactly_the_rows_below_the_index_are_pruned_in_any_order(seed: int) -> None:
    """Operations are accepted only roughly in log order, because lanes wait and dead letters are redriven."""
    chance = random.Random(seed)
    indexes = sorted(range(1, 200), key=lambda index: index + chance.choice([0, 0, 0, 20, 60]))
    rows = {place: Row(place, chance.random() < 0.8, index) for place, index in enumerate(indexes, 1)}
    begin, below = 0, 0
    while below < 300:
        below += chance.randint(1, 40)
        more = True
        while more:
            limit = chance.randint(100, 150)
            window = [rows[place] for place in sorted(rows) if place > begin][:limit]
            before = (begin, len(rows))
            chosen = choose_pruned(window, below=below, newest=max(rows), begin=begin, limit=limit)
            for place in chosen.expired:
                assert rows[place].ours
                assert rows.pop(place).index < below
            begin, more = chosen.begin, chosen.more
            assert not more or (begin, len(rows)) != before, "it goes on for ever"
        left = [row.accepted for row in rows.values() if row.ours and row.index < below]
        assert set(left) <= {max(rows)}
