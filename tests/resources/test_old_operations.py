"""Resources that keep only recent operations, when an older one is queried or redriven."""

from pathlib import Path

import pytest

from fencepost.outbox.capabilities import capabilities
from fencepost.outbox.resource import AttemptStatus, QueryStatus
from fencepost.resources.postgres.tables import Dedupe

from ..servers.postgres import PostgresServer, postgres, postgres_server
from ..servers.redis import RedisServer, redis, redis_server
from ..servers.s3 import S3Server, s3, s3_server
from .file_subjects import FileSubject
from .old_operations import KEPT, NOT_APPLIED, UNKNOWN, after_ten, forgets
from .s3_subjects import S3Subject
from .server_subjects import PostgresSubject, RedisSubject
from .subjects import MemorySubject, SqliteSubject, Subject, attempt, token

__all__ = ["postgres", "postgres_server", "redis", "redis_server", "s3", "s3_server"]


async def keeps(subject: Subject, resource: object) -> None:
    async with after_ten(resource) as opened:
        assert not capabilities(opened).dedupes_by_position
        assert (await opened.query(attempt("k2", 20, cents=2, lane="k"))).found is QueryStatus.APPLIED
        assert await opened.query(attempt("never", 25, lane="k")) == NOT_APPLIED
        (moved,) = await opened.execute(token(2), "n2", [attempt("k2", 120, cents=2, lane="k", number=2)])
        assert (moved.status, moved.replayed) == (AttemptStatus.SUCCEEDED, True)
        assert subject.world().count("k2") == 1
        await opened.claim(token(1, incarnation=2), "n2")
        assert await opened.query(attempt("never", 25, lane="k")) == NOT_APPLIED


async def test_a_file_resource_forgets_old_operations(tmp_path: Path) -> None:
    subject = FileSubject(tmp_path)
    await forgets(subject, subject.node(kept=KEPT, batch_limit=KEPT))


@pytest.mark.servers
@pytest.mark.endure
async def test_an_s3_resource_forgets_old_operations(s3: S3Server) -> None:
    subject = S3Subject(s3)
    await forgets(subject, subject.node(kept=KEPT, batch_limit=KEPT))


@pytest.mark.servers
@pytest.mark.endure
async def test_a_postgres_resource_with_ordered_lanes_forgets_old_operations(postgres: PostgresServer) -> None:
    subject = PostgresSubject(postgres, Dedupe.ORDERED_LANE)
    await forgets(subject, subject.node(lane_results=KEPT, batch_limit=KEPT))


async def test_a_resource_in_memory_remembers_every_operation() -> None:
    subject = MemorySubject()
    await keeps(subject, subject.node())


async def test_a_sqlite_resource_remembers_every_operation(tmp_path: Path) -> None:
    subject = SqliteSubject(tmp_path)
    await keeps(subject, subject.node())


@pytest.mark.servers
@pytest.mark.endure
async def test_a_postgres_resource_with_table_deduplication_remembers_every_operation(postgres: PostgresServer) -> None:
    subject = PostgresSubject(postgres, Dedupe.TABLE)
    await keeps(subject, subject.node())


@pytest.mark.servers
async def test_a_redis_resource_remembers_every_operation(redis: RedisServer) -> None:
    subject = RedisSubject(redis)
    await keeps(subject, subject.node())


@pytest.mark.servers
async def test_a_redis_resource_whose_records_expire_never_answers_not_applied(
    redis: RedisServer,
) -> None:
    subject = RedisSubject(redis)
    resource = subject.node(forget_after_ns=10_000_000_000)
    async with after_ten(resource) as opened:
        assert (opened.absence_is_final, opened.dedupes_by_position) == (False, True)
        assert await opened.query(attempt("never", 110, lane="k")) == UNKNOWN
        assert (await opened.query(attempt("k10", 100, cents=10, lane="k"))).found is QueryStatus.APPLIED


@pytest.mark.servers
async def test_the_answer_not_applied_is_not_final_on_a_redis_server_that_may_lose_data(redis: RedisServer) -> None:
    resource = RedisSubject(redis).node(allow_keyed=True)
    await resource.open()
    redis.call("CONFIG", "SET", "appendfsync", "everysec")
    try:
        await resource.claim(token(1), "n1")
        assert not resource.absence_is_final
        assert await resource.query(attempt("a")) == NOT_APPLIED
    finally:
        redis.call("CONFIG", "SET", "appendfsync", "always")
        await resource.close()
