"""A Redis server that loses its script, hangs or is killed."""

import asyncio
import signal

import pytest

from fencepost.base.errors import Outcome, ResourceUnavailable

from ...servers.redis import RedisServer, redis, redis_server
from ...servers.relay import relay_to
from ..restarts import check_restarts_under_load
from ..server_subjects import RedisSubject
from ..subjects import attempt, token
from .adapter_helpers import SUCCEEDED, own_server

__all__ = ["own_server", "redis", "redis_server"]

pytestmark = [pytest.mark.slow, pytest.mark.servers]


@pytest.mark.parametrize("delivered", [True, False])
async def test_a_lost_answer_is_unknown_until_the_retry(redis: RedisServer, delivered: bool) -> None:
    subject = RedisSubject(redis)
    async with relay_to(redis.port) as relay:
        resource = subject.node(url=redis.url.replace(str(redis.port), str(relay.port)))
        await resource.claim(token(1), "n1")
        relay.cut_at(b"EVALSHA", delivered=delivered)
        with pytest.raises(ResourceUnavailable) as caught:
            await resource.execute(token(1), "n1", [attempt("a")])
        assert (caught.value.outcome, relay.cuts) == (Outcome.UNKNOWN, 1)
        (outcome,) = await resource.execute(token(1), "n1", [attempt("a")])
        assert (outcome.status, outcome.replayed) == (SUCCEEDED, delivered)
        assert subject.world() == ["a"]
        await resource.close()


async def test_an_emptied_server_must_be_claimed_before_use(redis: RedisServer) -> None:
    resource = RedisSubject(redis).node()
    await resource.claim(token(2), "n1")
    redis.call("FLUSHALL")
    with pytest.raises(ResourceUnavailable, match="remembers no token at all"):
        await resource.execute(token(2), "n1", [attempt("a")])
    assert await resource.claim(token(2), "n1") is None
    (outcome,) = await resource.execute(token(2), "n1", [attempt("a")])
    assert outcome.status is SUCCEEDED
    await resource.close()


async def test_a_lost_script_is_loaded_again(redis: RedisServer) -> None:
    resource = RedisSubject(redis).node()
    await resource.execute(token(1), "n1", [attempt("a")])
    redis.call("SCRIPT", "FLUSH")
    (outcome,) = await resource.execute(token(1), "n1", [attempt("b", 2)])
    assert outcome.status is SUCCEEDED
    await resource.close()


async def test_a_frozen_server_times_out_and_is_used_again_when_it_wakes(
    own_server: RedisServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    subject = RedisSubject(own_server)
    resource = subject.node(answer_timeout_ns=300_000_000)
    with monkeypatch.context() as patch:  # The short timeout is only for the frozen server.
        patch.setattr(resource._connection, "_answer_s", 60)
        await resource.claim(token(1), "n1")
    assert own_server.process is not None
    own_server.process.send_signal(signal.SIGSTOP)
    try:
        with pytest.raises(ResourceUnavailable) as caught:
            await resource.execute(token(1), "n1", [attempt("a")])
    finally:
        own_server.process.send_signal(signal.SIGCONT)
    assert caught.value.outcome is Outcome.UNKNOWN
    monkeypatch.setattr(resource._connection, "_answer_s", 60)
    (outcome,) = await resource.execute(token(1), "n1", [attempt("a")])
    assert outcome.status is SUCCEEDED
    assert subject.world() == ["a"]
    await resource.close()


async def test_kills_under_load_lose_nothing_and_repeat_nothing(own_server: RedisServer) -> None:
    subject = RedisSubject(own_server)
    resource = subject.node()

    async def restart() -> None:
        await asyncio.to_thread(own_server.end)
        await own_server.start()

    await check_restarts_under_load(subject, resource, restart, after=(50, 150), commands=300)


async def test_the_url_cannot_make_the_driver_decode_replies(redis: RedisServer) -> None:
    """An application that shares the URL may set this option, and the driver prefers it to ours."""
    resource = RedisSubject(redis).node(url=f"{redis.url}?decode_responses=True")
    (outcome,) = await resource.execute(token(1), "n1", [attempt("a")])
    assert outcome.status is SUCCEEDED
    await resource.close()
