"""Behaviour specific to Redis: its guarantee, atomic effects of several commands, and numbers above 2^53."""

import socket
from contextlib import nullcontext
from typing import Any

import pytest
from structlog.testing import capture_logs

from fencepost.base.errors import ConfigurationError, Outcome, ResourceUnavailable, StaleLeader
from fencepost.base.token import FencingToken
from fencepost.outbox.resource import AttemptOutcome, AttemptStatus, Fence, Guarantee, QueryStatus
from fencepost.outbox.state.codec import OMITTED_RESULT
from fencepost.resources.redis.adapter import RedisResource
from fencepost.resources.redis.effect import RedisEffect
from fencepost.resources.redis.settings import Settings

from ...servers.program import running
from ...servers.redis import RedisServer, redis, redis_server
from ..adapters import make_adapter
from ..closing import closing
from ..ledgers import ledger_of
from ..server_subjects import RedisSubject
from ..subjects import attempt, attempt_of, token
from .adapter_helpers import SUCCEEDED, own_server

__all__ = ["own_server", "redis", "redis_server"]

pytestmark = [pytest.mark.slow, pytest.mark.servers]
FAILED = AttemptStatus.FAILED


async def run(server: RedisServer, effects: dict[str, Any], *attempts: Any, **options: Any) -> list[AttemptOutcome]:
    resource = RedisSubject(server).node(effects=effects, **options)
    try:
        await resource.open()
        return await resource.execute(token(1), "n1", list(attempts))
    finally:
        await resource.close()


# -- the guarantee --


async def test_the_guarantee_follows_the_servers_durability_at_every_claim(redis: RedisServer) -> None:
    resource = RedisSubject(redis).node(allow_keyed=True)
    assert resource.guarantee is Guarantee.KEYED, "nobody was asked yet"
    await resource.open()
    assert (resource.guarantee, resource.guarantee_reason) == (Guarantee.FENCED, "")
    try:
        redis.call("CONFIG", "SET", "appendfsync", "everysec")
        await resource.claim(token(1), "n1")
        reason = "appendfsync is everysec and not always: a crash loses the last writes"
        assert (resource.guarantee, resource.guarantee_reason) == (Guarantee.KEYED, reason)
        redis.call("CONFIG", "SET", "appendonly", "no")
        await resource.claim(token(1), "n1")
        assert resource.guarantee_reason.startswith("appendonly is no:")
    finally:
        redis.call("CONFIG", "SET", "appendonly", "yes")
        redis.call("CONFIG", "SET", "appendfsync", "always")
    await resource.claim(token(1), "n1")
    assert (resource.guarantee, resource.guarantee_reason) == (Guarantee.FENCED, "")
    await resource.close()


async def test_a_server_that_may_lose_writes_gets_no_command_until_it_syncs(own_server):
    own_server.call("CONFIG", "SET", "appendfsync", "everysec")
    async with closing(RedisSubject(own_server).node()) as resource:
        for call in (resource.execute(token(1), "n1", [attempt("a")]), resource.claim(token(1), "n1")):
            with pytest.raises(ResourceUnavailable, match="appendfsync is everysec") as caught:
                await call
            assert "allow_keyed = true" in caught.value.next_step
        assert own_server.call("DBSIZE") == 0
        own_server.call("CONFIG", "SET", "appendfsync", "always")
        await resource.claim(token(1), "n1")
        assert (await resource.execute(token(1), "n1", [attempt("a")]))[0].status is SUCCEEDED


@pytest.mark.parametrize("assumed", [False, True])
async def test_assume_durable_decides_the_guarantee_if_the_server_hides_its_configuration(
    redis: RedisServer, assumed: bool
) -> None:
    redis.call("ACL", "SETUSER", "worker", "on", ">hunter2", "~*", "+@all", "-config")
    url = redis.url.replace("redis://", "redis://worker:hunter2@")
    try:
        resource = RedisSubject(redis).node(url=url, assume_durable=assumed, allow_keyed=not assumed)
        with capture_logs() as logs:
            await resource.claim(token(1), "n1")
        (outcome,) = await resource.execute(token(1), "n1", [attempt("a")])
        await resource.close()
    finally:
        redis.call("ACL", "DELUSER", "worker")
    assert outcome.status is SUCCEEDED
    assert resource.guarantee is (Guarantee.FENCED if assumed else Guarantee.KEYED)
    assert ("assume_durable" in resource.guarantee_reason) is not assumed
    assert "hunter2" not in f"{logs} {resource.guarantee_reason}"


async def test_the_servers_configuration_overrides_the_operators_assumption(redis: RedisServer) -> None:
    resource = RedisSubject(redis).node(assume_durable=True)
    redis.call("CONFIG", "SET", "appendfsync", "no")
    try:
        await resource.open()
    finally:
        redis.call("CONFIG", "SET", "appendfsync", "always")
    assert resource.guarantee is Guarantee.KEYED
    await resource.close()


async def test_a_server_that_evicts_the_fence_is_refused(redis: RedisServer) -> None:
    resource = RedisSubject(redis).node()
    redis.call("CONFIG", "SET", "maxmemory", "100mb")
    redis.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    try:
        with pytest.raises(ConfigurationError, match="evicts keys when its memory is full"):
            await resource.open()
    finally:
        redis.call("CONFIG", "SET", "maxmemory-policy", "noeviction")
        redis.call("CONFIG", "SET", "maxmemory", "0")
    await resource.open()
    await resource.close()


@pytest.mark.parametrize(
    ("settings", "acl", "reason"),
    [
        (["no-appendfsync-on-rewrite", "yes"], "+config", "no-appendfsync-on-rewrite is yes"),
        (["appendonly", "no"], "-config", "aof_enabled 0"),
        (["maxmemory", "100mb", "maxmemory-policy", "allkeys-lru"], "-config", "allkeys-lru"),
    ],
)
async def test_assume_durable_does_not_override_what_the_server_reports(own_server, settings, acl, reason):
    own_server.call("CONFIG", "SET", *settings)
    own_server.call("ACL", "SETUSER", "default", acl)
    async with closing(RedisSubject(own_server).node(assume_durable=True)) as resource:
        await resource.open()
    assert resource.guarantee is Guarantee.KEYED
    assert reason in resource.guarantee_reason


@pytest.mark.parametrize("denied", ["RESTORE", "DUMP"])
async def test_an_effect_that_cannot_be_undone_is_in_doubt_and_never_repeated(own_server, denied):
    own_server.call("MSET", "total", "10", "word", "abc")
    own_server.call("ACL", "SETUSER", "default", f"-{denied}")
    effects = {"credit": [["INCR", "total"], ["INCR", "{key}"]]}
    bad, good = attempt_of({"key": "word"}, "a", 1), attempt_of({"key": "count"}, "b", 2)
    async with closing(RedisSubject(own_server).node(effects=effects, allow_keyed=True)) as resource:
        await resource.claim(token(1), "n1")
        assert f"denies {denied} " in resource.guarantee_reason
        for _ in range(2):
            outcomes = await resource.execute(token(1), "n1", [bad, good])
            assert [each.status for each in outcomes] == [AttemptStatus.DOUBT, SUCCEEDED]
        assert (await resource.query(bad)).found is QueryStatus.UNKNOWN
    assert own_server.call("GET", "total") == "12"
    effects = {"credit": [["GET", "total"], ["HINCRBY", "hash", "f", "1"], ["INCR", "total"]]}
    async with closing(RedisSubject(own_server).node(effects=effects)) as resource:
        await resource.open()
    assert resource.guarantee is Guarantee.FENCED, "this effect is undone without them"


async def test_a_command_waits_for_a_missing_permission(own_server):
    effects = {"credit": [["INCR", "total"], ["SADD", "set", "m"]]}
    own_server.call("ACL", "SETUSER", "default", "-sadd")
    assert (await run(own_server, effects, attempt("a")))[0].status is AttemptStatus.NOT_ATTEMPTED
    own_server.call("ACL", "SETUSER", "default", "+sadd", "-hset")  # Recording the command in the ledger needs HSET.
    with pytest.raises(ResourceUnavailable):
        await run(own_server, effects, attempt("a"))
    own_server.call("ACL", "SETUSER", "default", "+hset")
    assert (await run(own_server, effects, attempt("a")))[0].result == b'{"replies":[1,1]}'


@pytest.mark.parametrize("number", [2**53 - 1, 2**53 + 1, 2**63 - 1, -(2**53) - 1])
async def test_integer_replies_are_exact(redis, number):
    effects = {"credit": [["INCRBY", "n", "{n}"], ["HINCRBY", "h", "f", "{n}"]]}
    outcomes = await run(redis, effects, *[attempt_of({"n": number})] * 2)
    assert [each.result for each in outcomes] == [b'{"replies":[%d,%d]}' % (number, number)] * 2


@pytest.mark.parametrize("assumed", [False, True])
async def test_a_replica_that_joins_after_the_claim_lowers_the_guarantee(own_server, assumed):
    busy, idle = (RedisSubject(own_server).node(name, assume_no_failover=assumed) for name in ("ledger", "mail"))
    async with closing(busy), closing(idle):
        for resource in (busy, idle):
            await resource.claim(token(1), "n1")
            assert resource.guarantee is Guarantee.FENCED
        # Pose as a replica by sending PSYNC. The server must still count as replicated after this replica disconnects.
        with socket.create_connection(("127.0.0.1", own_server.port), 30) as replica:
            own_server.call("CONFIG", "SET", "repl-diskless-sync-delay", "0")
            replica.sendall(b"PSYNC ? -1\r\n")
            assert replica.recv(100)
        own_server.call("CLIENT", "KILL", "TYPE", "replica")
        await busy.execute(token(1), "n1", [attempt("a")])
        await idle.fence()
        with nullcontext() if assumed else pytest.raises(ResourceUnavailable, match="failover"):
            await busy.execute(token(1), "n1", [attempt("b")])
    assert {busy.guarantee, idle.guarantee} == {Guarantee.FENCED if assumed else Guarantee.KEYED}


async def test_connecting_to_a_redis_sentinel_gives_an_error_that_says_so():
    class Sentinel(RedisServer):
        def command(self):
            (self.folder / "sentinel.conf").write_text(f"bind 127.0.0.1\nport {self.port}\ndir {self.folder}\n")
            return [super().command()[0], str(self.folder / "sentinel.conf"), "--sentinel"]

    with running(Sentinel) as server, pytest.raises(ConfigurationError, match="is a Sentinel"):
        await RedisSubject(server).node().open()


async def test_a_valkey_url_is_a_redis_url(redis):
    settings = Settings(name="ledger", url_env="URL")
    environment = {"URL": redis.url.replace("redis://", "valkey://")}
    async with closing(settings.make("cluster", environment)) as resource:
        await resource.claim(token(1), "n1")
    assert [each.holder for each in (await ledger_of(settings, environment)).fences] == ["n1"]


async def test_a_replica_cannot_be_claimed(own_server: RedisServer) -> None:
    own_server.call("REPLICAOF", "127.0.0.1", "1")
    resource = RedisSubject(own_server).node()
    with pytest.raises(ResourceUnavailable, match="is a replica"):
        await resource.open()
    await resource.close()


@pytest.mark.parametrize(
    ("url", "kind"),
    [
        ("redis://worker:hunter2@127.0.0.1:1/0", ResourceUnavailable),
        ("redis://worker:hunter2@127.0.0.1:x/0", ConfigurationError),
        ("http://worker:hunter2@127.0.0.1/0", ConfigurationError),
    ],
)
async def test_a_secret_is_in_no_error_and_no_log(url: str, kind: type[Exception]) -> None:
    resource = make_adapter(RedisResource, "ledger", url=url, effects={"one": RedisEffect([["INCR", "x"]])})
    with capture_logs() as logs, pytest.raises(kind) as caught:
        await resource.open()
    assert "hunter2" not in f"{caught.value} {logs}"


async def test_a_wrong_password_is_reported_for_the_operator_to_fix(redis: RedisServer) -> None:
    resource = RedisSubject(redis).node(url=redis.url.replace("redis://", "redis://worker:hunter2@"))
    with pytest.raises(ConfigurationError, match="refuses the connection"):
        await resource.open()
    await resource.close()


# -- effects ----------------------------------------------------------------------------------------------

PREPARED = (
    ("SET", "string", "s", "EX", "100000"),
    ("HSET", "hash", "f", "1", "g", "x"),
    ("RPUSH", "list", "b", "c"),
    ("SADD", "set", "m", "n"),
    ("ZADD", "sorted", "1", "m", "2", "n"),
)
FIRST = (
    ["APPEND", "string", "more"],
    ["SET", "string", "other"],
    ["DEL", "string"],
    ["PERSIST", "string"],
    ["INCR", "new"],
    ["HINCRBY", "hash", "f", "5"],
    ["HSET", "hash", "f", "2", "h", "3"],
    ["HDEL", "hash", "f", "g"],
    ["HSET", "new", "f", "1"],
    ["RPUSH", "list", "d", "e"],
    ["LPUSH", "list", "a"],
    ["LPOP", "list"],
    ["RPUSH", "new", "a"],
    ["SADD", "set", "n", "o"],
    ["ZINCRBY", "sorted", "5", "m"],
    ["XADD", "new", "*", "f", "v"],
)


def everything(server: RedisServer) -> dict[str, Any]:
    """Every key except fencepost's own, with its value and whether it expires."""
    keys = sorted(key for key in server.call("KEYS", "*") if not key.startswith("fencepost:"))
    return {key: (_contents(server, key), server.call("TTL", key) > 0) for key in keys}


def _contents(server: RedisServer, key: str) -> Any:
    # A small set keeps its insertion order, but Redis does not guarantee that.
    return set(server.call("SMEMBERS", key)) if server.call("TYPE", key) == "set" else server.dump(key)


@pytest.mark.parametrize("first", FIRST, ids=" ".join)
async def test_an_effect_whose_last_command_fails_leaves_nothing(redis: RedisServer, first: list[str]) -> None:
    for words in PREPARED:
        redis.call(*words)
    before = everything(redis)
    # LPUSH on a set fails, after the command ``first`` has already been executed twice.
    effects = {"bad": [first, first, ["LPUSH", "set", "x"]], "credit": [first]}
    bad, good = await run(redis, effects, attempt("bad", 1, effect="bad"), attempt("good", 2))
    assert (bad.status, good.status) == (FAILED, SUCCEEDED)
    assert "WRONGTYPE" in bad.error
    after = everything(redis)
    for words in PREPARED:
        redis.call("DEL", words[1])
    redis.call("DEL", "new")
    for words in PREPARED:
        redis.call(*words)
    redis.call(*first)
    if first[0] != "XADD":  # The server generates the id of an entry.
        assert after == everything(redis)
    assert before != after or first[0] == "PERSIST"


def needs(server: RedisServer, command: str) -> None:
    if command.lower() not in server.call("ACL", "CAT", "write"):
        pytest.skip(f"this server has no {command}")  # .ci/run repeats these tests on a recent Redis.


@pytest.mark.parametrize("denied", ["", "-hpexpiretime"])
@pytest.mark.parametrize(
    "first",
    [
        "HSET hash f 2 g 2 new 2",
        "HSETNX hash f 2",
        "HINCRBY hash f 5",
        "HINCRBYFLOAT hash f 0.5",
        "HDEL hash f",
        "DEL hash",
    ],
)
async def test_an_undo_keeps_the_expiry_of_a_hash_and_of_its_fields(own_server, first, denied):
    def state():
        fields = own_server.call("HPEXPIRETIME", "hash", "FIELDS", 3, "f", "g", "new")
        return own_server.call("HGETALL", "hash"), own_server.call("PEXPIRETIME", "hash"), fields

    needs(own_server, "HEXPIRE")
    own_server.call("HSET", "hash", "f", "1", "g", "1")
    own_server.call("HEXPIRE", "hash", 1000, "FIELDS", 1, "f")
    own_server.call("EXPIRE", "hash", 2000)
    own_server.call("SET", "word", "abc")
    before = state()
    own_server.call("ACL", "SETUSER", "default", denied or "+@all")
    (outcome,) = await run(own_server, {"credit": [first.split(), ["INCR", "word"]]}, attempt("a"))
    own_server.call("ACL", "SETUSER", "default", "+@all")
    assert (outcome.status, state()) == (FAILED, before)


async def test_an_undo_keeps_the_groups_and_the_last_id_of_a_stream(redis: RedisServer) -> None:
    redis.call("XADD", "stream", "1-1", "f", "v")
    redis.call("XGROUP", "CREATE", "stream", "group", "0")
    redis.call("XREADGROUP", "GROUP", "group", "reader", "STREAMS", "stream", ">")
    before = redis.dump("stream")
    commands = [["XADD", "stream", "*", "f", "w"], ["XTRIM", "stream", "MAXLEN", "0"], ["INCR", "stream"]]
    (outcome,) = await run(redis, {"credit": commands}, attempt("a"))
    assert (outcome.status, redis.dump("stream")) == (FAILED, before)


async def test_a_key_of_an_unknown_type_is_changed_only_by_the_last_step(redis):
    needs(redis, "ARSET")
    redis.call("ARSET", "array", 0, "a")
    steps = [["INCR", "count"], ["DEL", "array"]]
    (outcome,) = await run(redis, {"credit": [*steps, ["INCR", "count"]]}, attempt("a"))
    assert (outcome.status, "step 2 could not be undone" in outcome.error) == (FAILED, True)
    assert (redis.call("GET", "count"), redis.call("TYPE", "array")) == (None, "array")
    assert (await run(redis, {"credit": steps}, attempt("a")))[0].status is SUCCEEDED


async def test_the_result_of_an_effect_is_the_replies_of_its_redis_commands(redis: RedisServer) -> None:
    effects = {
        "many": [
            ["SET", "a", "{v}"],
            ["INCRBY", "n", "41"],
            ["HGET", "none", "x"],
            ["GET", "a"],
            ["LRANGE", "l", "0", "9"],
        ]
    }
    first, again = await run(
        redis,
        effects,
        attempt_of({"v": "ä"}, "x", effect="many"),
        attempt_of({"v": "ä"}, "x", effect="many"),
    )
    assert first.result == '{"replies":["OK",41,null,"ä",[]]}'.encode()
    assert (again.replayed, again.result) == (True, first.result)


async def test_an_oversized_result_is_dropped_and_the_effect_stays(redis: RedisServer) -> None:
    redis.call("SET", "big", "x" * 70_000)
    (outcome,) = await run(redis, {"credit": [["GETSET", "big", "small"]]}, attempt("a"))
    assert (outcome.status, outcome.result) == (SUCCEEDED, OMITTED_RESULT)
    assert redis.call("GET", "big") == "small"


@pytest.mark.parametrize(
    ("payload", "says"),
    [({}, "has no 'account'"), ({"account": None}, "'account' is null"), ([1], "not an object"), (b"x", "not JSON")],
)
async def test_a_payload_that_does_not_fit_fails_alone(redis: RedisServer, payload: Any, says: str) -> None:
    effects = {"credit": [["INCR", "account:{account}"]]}
    bad, good = await run(redis, effects, attempt_of(payload, "a", 1), attempt_of({"account": 7}, "b", 2))
    assert (bad.status, good.status) == (FAILED, SUCCEEDED)
    assert says in bad.error
    assert redis.call("GET", "account:7") == "1"


async def test_no_payload_reaches_the_keys_of_the_fence(redis: RedisServer) -> None:
    effects = {"credit": [["DEL", "{key}"]]}
    (outcome,) = await run(redis, effects, attempt_of({"key": "fencepost:{ledger}:fence"}, "a"))
    assert outcome.status is FAILED
    assert "one of fencepost's own" in outcome.error


async def test_doubled_braces_in_a_template_stand_for_literal_braces(redis: RedisServer) -> None:
    await run(redis, {"credit": [["SET", "{{tag}}:{operation_id}", "{log_index}"]]}, attempt("a", 7))
    assert redis.call("GET", "{tag}:a") == "7"


# -- numbers, order, memory ---------------------------------------------------------------------------------


async def test_tokens_and_indexes_above_float_precision_are_compared_exactly(redis: RedisServer) -> None:
    """Lua numbers are doubles, so 2^53 and 2^53 + 1 compare equal."""
    big = 2**53
    resource = RedisSubject(redis).node()
    await resource.claim(token(big + 1), "n1")
    with pytest.raises(StaleLeader):
        await resource.claim(token(big), "n2")
    first, second = await resource.execute(
        token(big + 1), "n1", [attempt("a", big, lane="k"), attempt("b", big + 1, lane="k")]
    )
    assert (first.status, second.status) == (SUCCEEDED, SUCCEEDED)
    assert await resource.claim(FencingToken(2**63 - 1, 2**63 - 1), "n3") == Fence(token(big + 1), "n1")
    await resource.close()


async def test_expiring_records_make_the_resource_keyed(redis: RedisServer) -> None:
    now = [1_000_000_000_000_000_000]
    resource = RedisSubject(redis).node(forget_after_ns=10_000_000_000, time_ns=lambda: now[0])
    await resource.open()
    assert (resource.guarantee, "forget_after" in resource.guarantee_reason) == (Guarantee.KEYED, True)
    await resource.execute(token(1), "n1", [attempt("a")])
    now[0] += 9_000_000_000
    (kept,) = await resource.execute(token(1), "n1", [attempt("a")])
    now[0] += 2_000_000_000
    (gone,) = await resource.execute(token(1), "n1", [attempt("a")])
    assert (kept.replayed, gone.replayed) == (True, False)
    assert redis.call("HLEN", "fencepost:{ledger}:operations") == 1
    await resource.close()


@pytest.mark.parametrize("lane", ["", "k"])
async def test_an_operation_whose_record_may_have_expired_is_not_repeated(redis: RedisServer, lane: str) -> None:
    now = [1_000_000_000_000_000_000]
    resource = RedisSubject(redis).node(forget_after_ns=10_000_000_000, time_ns=lambda: now[0])
    await resource.open()
    first = attempt("a", 1, lane=lane)
    await resource.execute(token(1), "n1", [first])
    now[0] += 8_000_000_000
    (kept,) = await resource.execute(token(2), "n2", [first._replace(number=2, age_ns=8_000_000_000)])
    now[0] += 3_000_000_000
    (gone,) = await resource.execute(token(2), "n2", [first._replace(number=3, age_ns=11_000_000_000)])
    assert (kept.status, kept.replayed) == (SUCCEEDED, True)
    assert gone.status is AttemptStatus.DOUBT
    await resource.close()


async def test_a_redis_command_with_too_few_arguments_undoes_the_earlier_ones_of_its_effect(redis: RedisServer) -> None:
    """The malformed Redis command must not abort the Lua script, which would leave the earlier commands applied."""
    redis.call("HSET", "hash", "f", "1")
    commands = [["INCR", "count"], ["HSET", "hash"], ["INCR", "other"]]
    (outcome,) = await run(redis, {"credit": commands}, attempt("a"))
    assert (outcome.status, redis.call("GET", "count")) == (FAILED, None)


async def test_a_server_out_of_memory_refuses_before_anything_is_applied(redis: RedisServer) -> None:
    """DEL works without free memory, but recording it in the ledger does not. So memory must be checked before DEL."""
    subject = RedisSubject(redis)
    resource = subject.node(effects={"credit": [["DEL", "victim"]]})
    await resource.claim(token(1), "n1")
    redis.call("SET", "victim", "alive")
    redis.call("CONFIG", "SET", "maxmemory", "1")
    try:
        with pytest.raises(ResourceUnavailable, match="maxmemory") as caught:
            await resource.execute(token(1), "n1", [attempt("a")])
    finally:
        redis.call("CONFIG", "SET", "maxmemory", "0")
    assert caught.value.outcome is Outcome.RETRY
    assert redis.call("GET", "victim") == "alive"
    (outcome,) = await resource.execute(token(1), "n1", [attempt("a")])
    assert (outcome.status, outcome.replayed) == (SUCCEEDED, False)
    await resource.close()
