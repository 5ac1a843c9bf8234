"""Tests shared by Redis, S3, file and HTTP resources: exact values, isolated failures, and releasing a ledger."""

import asyncio
import itertools
import json
from urllib.parse import unquote

import pytest
from hypothesis import example, given, settings

from fencepost.base.errors import WrongCluster
from fencepost.outbox.resource import AttemptStatus, Fence
from fencepost.resources.common.ledger.audit import check_ledger
from fencepost.resources.http.adapter import HttpResource
from fencepost.resources.http.effect import HttpEffect

from ..servers.redis import redis, redis_server
from ..servers.s3 import s3, s3_server
from ..servers.scripted import scripted
from ..strategies import exact, json_texts, strings
from .adapters import make_adapter
from .closing import closing
from .file_subjects import FileSubject
from .s3_subjects import S3Subject
from .server_subjects import RedisSubject
from .subjects import attempt, attempt_of, token

__all__ = ["redis", "redis_server", "s3", "s3_server", "scripted"]

pytestmark = [pytest.mark.slow, pytest.mark.servers]

DOCUMENT = '{{"v": {v:json}, "s": "{s}"}}'


def round_trips(resource, arrived):
    """``arrived`` takes a command's result, and returns every copy of the payload that reached the target."""
    indexes = itertools.count(1)

    @settings(max_examples=30)
    @given(json_texts(), strings)
    @example("[98765432109876543.21, 18446744073709551617]", 'a"\\\n\0/..')
    def check(value, text):
        payload, index = f'{{"v": {value}, "s": {json.dumps(text)}}}', next(indexes)
        [outcome] = runner.run(resource.execute(token(1), "n1", [attempt_of(payload.encode(), f"op{index}", index)]))
        assert outcome.status is AttemptStatus.SUCCEEDED, outcome.error
        for copy in arrived(exact(outcome.result)):
            assert copy == exact(payload)

    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        runner.run(resource.open())
        try:
            check()
        finally:
            runner.run(resource.close())


def test_values_reach_a_file(tmp_path):
    resource = FileSubject(tmp_path).node(effects={"credit": [["append", "log", DOCUMENT]]})
    round_trips(resource, lambda _: [exact((tmp_path / "log").read_bytes().splitlines()[-1])])


def test_values_reach_redis_and_come_back(redis):
    def arrived(result):
        returned = exact(result["replies"][1])
        return [returned, exact(redis.call("GET", f"k:{returned['s']}"))]

    round_trips(RedisSubject(redis).node(effects={"credit": [["SET", "k:{s}", DOCUMENT], ["GET", "k:{s}"]]}), arrived)


@pytest.mark.endure
def test_values_reach_s3_and_survive_later_batches(s3):
    history = []

    def arrived(_):
        values = exact(s3.call("GET", "/bucket/fencepost/ledger.json")[1])["values"]
        history.append({"v": values["v"], "s": values["s"]})
        assert values["all"] == history
        return history[-1:]

    steps = [["set", "v", "{v}"], ["set", "s", "{s}"], ["append", "all", "{payload}"]]
    round_trips(S3Subject(s3).node(effects={"credit": steps}), arrived)


def test_values_reach_an_api_and_come_back(scripted):
    def arrived(result):
        request = scripted.requests[-1]
        path, query = request.path.removeprefix("/x").split("?v=")
        return [result["body"], exact(request.body), {"v": exact(unquote(query)), "s": unquote(path)}]

    effects = {"credit": HttpEffect("/x{s}?v={v:json}", body=DOCUMENT)}
    round_trips(make_adapter(HttpResource, "api", url=scripted.url, effects=effects), arrived)


@pytest.fixture(
    params=[(FileSubject, "tmp_path"), (RedisSubject, "redis"), (S3Subject, "s3")], ids=lambda each: each[1]
)
def subject(request):
    make, fixture = request.param
    return make(request.getfixturevalue(fixture))


async def test_an_invalid_payload_fails_alone(subject):
    values = [b"1e999", b"[" * 2000 + b"]" * 2000, b'"\\ud800"', b'"\xff"', b"9" * 5000, b"1"]
    attempts = [attempt_of(b'{"cents": %b}' % value, f"op{index}", index) for index, value in enumerate(values, 1)]
    async with closing(subject.node()) as resource:
        await resource.open()
        outcomes = await resource.execute(token(1), "n1", attempts)
    assert [each.status.name for each in outcomes] == ["FAILED"] * 5 + ["SUCCEEDED"]
    assert "1e999" in outcomes[0].error
    assert subject.world() == ["op6"]


async def test_release_transfers_the_ledger_and_keeps_the_data(subject):
    async with closing(subject.node(cluster_id="old")) as old, closing(subject.node(cluster_id="new")) as new:
        await old.open()
        await old.execute(token(9), "n9", [attempt("a", 50, lane="k")])
        await new.open()
        with pytest.raises(WrongCluster):
            await new.release(token(1), "n1", "third")
        assert ((await new.foreign_fence()).cluster, await old.foreign_fence()) == ("old", None)
        assert await new.release(token(1), "n1", "old")
        with pytest.raises(WrongCluster):
            await old.execute(token(9), "n9", [attempt("b", 51)])
        assert await new.claim(token(1), "n1") == Fence(token(1), "n1")
        for owner in ("old", "new", "old"):
            await new.execute(token(1), "n1", [attempt("a", 1, lane="k")])
            assert not await new.release(token(1), "n1", owner)
    assert subject.world() == ["a", "a"], "once for each cluster"
    assert check_ledger(subject.ledger()) == []
