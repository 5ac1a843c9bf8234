"""The ``nats`` resource, tested against a real server."""

import asyncio
import base64
import json
import os
import signal
import traceback
from types import SimpleNamespace
from urllib.parse import unquote

import pytest

from fencepost import AttemptStatus, Command, ConfigurationError, Outcome, ResourceUnavailable
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.outbox.resource import AttemptWithMetadata
from fencepost.resources.nats.settings import EffectSettings, Settings
from fencepost.testing.cluster.local import node_command

from ...server.config_helpers import GOOD, problems
from ...servers.nats import NatsServer
from ...servers.program import running
from ...servers.relay import relay_to
from ..keyed_contract import KeyedContract, one
from ..subjects import attempt, attempt_of, token

pytestmark = [pytest.mark.slow, pytest.mark.servers]
SECOND = 10**9


@pytest.fixture(scope="module")
def server():
    pytest.importorskip("nats")
    with running(NatsServer) as server:
        yield server


@pytest.fixture
def nats(server):
    server.stream()
    return server


def make(url, subject="credits.{cents}", body="", **settings):
    effects = {"credit": EffectSettings(subject, body)}
    return Settings(name="bus", url_env="URL", stream="S", effects=effects, **settings).make("cluster", {"URL": url})


@pytest.fixture
async def connect(nats):
    made = []

    def connect(prefix="nats://", port=nats.port, **settings):
        made.append(make(f"{prefix}127.0.0.1:{port}", **settings))
        return made[-1]

    yield connect
    for resource in made:
        await resource.close()


async def status(resource, each):
    return (await one(resource, token(1), each)).status


async def unavailable(work, says):
    with pytest.raises(ResourceUnavailable, match=says) as caught:
        await work
    assert caught.value.outcome is Outcome.RETRY
    assert "hunter" not in "".join(traceback.format_exception(caught.value))


class TestNats(KeyedContract):
    @pytest.fixture
    def subject(self, nats, connect):
        # The stream has no subject for negative amounts, so they are refused.
        nats.stream(subjects=[f"credits.{cents}" for cents in range(20)])
        return SimpleNamespace(node=connect, world=nats.ids)


async def test_values_arrive_exactly_and_fill_only_one_subject_token(nats, connect):
    resource = connect(subject="credits.{v}.end", body='{{"v": "{v}"}}')
    values = ["a.b", "a%2Eb", "*", ">", "a b\t", "x\r\ny", '"\\', "\0", "é😀\u2028"]
    for index, value in enumerate(values):
        await status(resource, attempt_of({"v": value}, f"a{index}"))
    for value, (_, subject, body) in zip(values, nats.messages(), strict=True):
        assert [unquote(part) for part in subject.split(".")] == ["credits", value, "end"]
        assert not set("*>") & set(subject)
        assert json.loads(body) == {"v": value}


async def test_payloads_and_ids_arrive_exactly(nats, connect):
    sent = {"a": b'{"n":0.10000000000000000000001}', "a ": b"\xff\0\r\n", "a%20": b"", "é Nats-Rollup:all": b"1"}
    resource = connect(subject="credits.all")
    for key, payload in sent.items():
        await status(resource, attempt_of(payload, key))
    assert {unquote(key): body for key, _, body in nats.messages()} == sent


@pytest.mark.parametrize("payload", [{}, {"cents": ""}, {"cents": None}, {"cents": "x" * 2048}])
async def test_a_payload_value_that_is_invalid_in_a_subject_fails_the_command(nats, connect, payload):
    assert await status(connect(), attempt_of(payload)) is AttemptStatus.FAILED
    assert nats.ids() == []


@pytest.mark.parametrize("subject", ["a.*", "a.>", "a..b", "a b", "{x}.a", "a.{x:raw}", "a.{x"])
def test_an_invalid_subject_is_found_offline(subject):
    settings = Settings(name="bus", url="nats://127.0.0.1", stream="S", effects={"e": EffectSettings(subject)})
    assert [each.key for each in settings.check({}) if not each.warning] == ["effects.e"]


@pytest.mark.parametrize("size", [2000, (1 << 20) - 20], ids=["for the stream", "for the server with its headers"])
async def test_a_message_that_is_too_large_fails(nats, connect, size):
    nats.stream(max_msg_size=1000)
    assert await status(connect(subject="credits.all"), attempt_of(b"x" * size)) is AttemptStatus.FAILED


async def test_a_trace_context_becomes_headers(nats, connect):
    parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
    traced = AttemptWithMetadata.of(attempt("a"), {"traceparent": parent, "tracestate": "a=b", "user": "7"})
    assert await status(connect(), traced) is AttemptStatus.SUCCEEDED
    headers = base64.b64decode(nats.api("MSG.GET", seq=1)["message"]["hdrs"]).decode()
    assert f"traceparent: {parent}\r\ntracestate: a=b\r\n" in headers
    assert "user" not in headers


async def test_the_retry_horizon_follows_the_streams_duplicate_window(nats, connect):
    resource = connect()
    nats.stream(duplicate_window=1000 * SECOND)
    assert await status(resource, attempt("a")._replace(age_ns=400 * SECOND)) is AttemptStatus.SUCCEEDED
    nats.stream("UPDATE", duplicate_window=790 * SECOND)
    assert await status(resource, attempt("b")._replace(age_ns=400 * SECOND)) is AttemptStatus.DOUBT
    assert nats.ids() == ["a"]


@pytest.mark.parametrize("config", [{"max_bytes": 300, "discard": "new"}, {"subjects": ["credits.1"]}])
async def test_a_command_waits_until_the_stream_can_take_it(nats, connect, config):
    nats.stream(**config)
    await status(connect(), attempt("a"))
    resource = connect(subject="credits.other")
    assert await status(resource, attempt("b")) is AttemptStatus.NOT_ATTEMPTED
    nats.stream("UPDATE")
    assert await status(resource, attempt("b")) is AttemptStatus.SUCCEEDED
    assert nats.ids() == ["a", "b"]


@pytest.mark.parametrize(
    "reply",
    [{"duplicate": True}, {"error": {"code": 409, "err_code": 10158, "description": "in process"}}],
    ids=["as 2.10.26 replies", "as 2.11.11 replies"],
)
async def test_a_command_waits_while_a_replicated_stream_is_still_storing_its_id(nats, connect, reply):
    async def answer(message):
        await message.respond(json.dumps({"stream": "S", "seq": 0, **reply}).encode())

    resource = connect()
    await resource.claim(token(1), "n1")
    nats.api("DELETE")  # A subscriber replies in the stream's place.
    async with await pytest.importorskip("nats").connect(f"nats://127.0.0.1:{nats.port}") as stream:
        await stream.subscribe("credits.>", cb=answer)
        for _ in range(2):  # The library's first ping can overtake the subscription, which is still in its buffer.
            await stream.flush()
        assert await status(resource, attempt("a")) is AttemptStatus.NOT_ATTEMPTED
    nats.stream()
    assert await status(resource, attempt("a")) is AttemptStatus.SUCCEEDED


@pytest.mark.parametrize("assumed", [False, True])
async def test_a_server_is_not_taken_to_sync_every_message_unless_the_user_says_so(nats, connect, assumed):
    resource = connect(assume_durable=assumed)
    await resource.claim(token(1), "n1")
    reason = resource.guarantee_reason
    assert reason == "" if assumed else "sync_interval: always" in reason


async def test_an_unsuitable_stream_is_reported(nats, connect):
    resource = connect()
    nats.stream(retention="workqueue")
    await resource.claim(token(1), "n1")
    assert "workqueue retention" in resource.guarantee_reason
    nats.api("DELETE")
    await unavailable(status(resource, attempt("a")), "not responding")
    await unavailable(resource.claim(token(1), "n1"), "stream not found")
    nats.stream(no_ack=True)
    await unavailable(resource.claim(token(1), "n1"), "must acknowledge")


@pytest.mark.parametrize("delivered", [True, False])
async def test_a_cut_connection_is_unknown_and_the_retry_stores_one_message(nats, connect, delivered):
    async with relay_to(nats.port) as relay:
        resource = connect(port=relay.port)
        relay.cut_at(b"STREAM.INFO", delivered=delivered)
        await unavailable(status(resource, attempt("a")), "cannot read")
        relay.cut_at(b"HPUB", delivered=delivered)
        assert await status(resource, attempt("a")) is AttemptStatus.UNKNOWN
        again = await one(resource, token(1), attempt("a")._replace(age_ns=1))
        await resource.close()
    assert (json.loads(again.result), again.replayed) == ({"stream": "S", "sequence": 1}, delivered)
    assert nats.ids() == ["a"]


@pytest.mark.endure
async def test_the_resource_recovers_after_its_server_hangs_crashes_and_restarts(nats, connect):
    resource = connect(answer_timeout_ns=2 * SECOND)
    await status(resource, attempt("a"))
    nats.process.send_signal(signal.SIGSTOP)
    try:
        os.waitpid(nats.process.pid, os.WUNTRACED)  # Its other threads run on until one has handled the signal.
        await unavailable(status(connect(connect_timeout_ns=SECOND // 10), attempt("c")), "cannot connect")
        assert await status(resource, attempt("b")) is AttemptStatus.UNKNOWN
        nats.end()
        await unavailable(status(resource, attempt("c")), "cannot connect")
    finally:
        nats.end()
        await nats.start()
    assert [(await one(resource, token(1), attempt(key))).replayed for key in "ab"] == [True, False]
    assert nats.ids() == ["a", "b"]


@pytest.mark.endure
async def test_the_next_server_is_tried_if_one_is_unreachable(nats, connect):
    async with relay_to(nats.port) as relay:
        relay.cut_at(b"CONNECT", delivered=False)
        assert await status(connect(f"nats://127.0.0.1:{relay.port},"), attempt("a")) is AttemptStatus.SUCCEEDED
        assert relay.cuts == 1


async def test_the_servers_may_include_an_ipv6_address(nats, connect):
    assert await status(connect(port=f"{nats.port},[::1]:{nats.port}"), attempt("a")) is AttemptStatus.SUCCEEDED


async def test_a_missing_permission_or_a_wrong_password_does_not_fail_the_command(connect):
    resource = connect("nats://app:hunter%2F2@")
    found = await asyncio.gather(status(resource, attempt("a", cents=7)), status(resource, attempt("b")))
    assert found == [AttemptStatus.NOT_ATTEMPTED, AttemptStatus.SUCCEEDED]
    await unavailable(status(connect("nats://app:hunter3@"), attempt("c")), "Authorization")
    # A tls:// URL must not fall back to plaintext.
    await unavailable(status(connect("tls://app:hunter%2F2@"), attempt("c")), "cannot connect")


def test_a_misplaced_token_is_not_shown(tmp_path):
    text = '[resources.r]\nkind = "nats"\nurl = "nats://hunter@127.0.0.1"\nstream = "S"\neffects.e.subject = "a"'
    (line,) = problems(tmp_path, GOOD + text)
    with pytest.raises(ConfigurationError, match="percent-encode") as caught:
        make("nats://hunter/2@127.0.0.1")
    assert "hunter" not in line + str(caught.value)


KILL_AFTER_PUBLISHING = """
import os
from fencepost.outbox.resource import AttemptWithMetadata
from fencepost.resources.nats.adapter import NatsResource
execute = NatsResource.execute
async def execute_and_die(self, token, holder, attempts):
    outcomes = await execute(self, token, holder, attempts)
    if attempts[0].operation_id == "op50" and outcomes[0].result and not outcomes[0].replayed:
        os.kill(os.getpid(), 9)
    return outcomes
NatsResource.execute = execute_and_die
"""


@pytest.mark.endure
async def test_a_leader_killed_after_publishing_leaves_no_duplicate(nats, tmp_path):
    definitions = f"""[resources.bus]
kind = "nats"
url = "nats://127.0.0.1:{nats.port}"
stream = "S"
effects.credit.subject = "credits.{{lane}}"
"""
    async with LocalCluster(tmp_path, definitions=definitions, command=node_command(KILL_AFTER_PUBLISHING)) as cluster:
        cluster.start()
        await cluster.ready(within_s=90)
        commands = [Command(f"op{n}", "bus", "credit", f"lane{n % 4}", b"%d" % n) for n in range(120)]
        async with cluster.client(timeout_s=90) as client:
            answers = await asyncio.gather(*map(client.submit, commands))
        assert len(cluster.running()) == 2
    stored = nats.messages()
    sequences = [json.loads(answer.result)["sequence"] for answer in answers]
    assert len(stored) == 120
    assert [stored[n - 1] for n in sequences] == [(c.operation_id, f"credits.{c.lane}", c.payload) for c in commands]
    for lane in range(4):
        indexes = [answers[int(body)].index for _, _, body in stored if int(body) % 4 == lane]
        assert indexes == sorted(indexes)
