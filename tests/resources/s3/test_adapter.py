"""An S3 resource whose server is cut off, frozen, emptied or incompatible."""

import json
import signal
from datetime import UTC, datetime

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials as TheirCredentials
from structlog.testing import capture_logs

from fencepost.base.errors import ConfigurationError, Outcome, ResourceUnavailable
from fencepost.outbox.first_use import first_use_of
from fencepost.outbox.resource import AttemptStatus, Guarantee
from fencepost.outbox.state.codec import Activation
from fencepost.outbox.state.machine import OutboxMachine
from fencepost.resources.common.ledger.audit import check_ledger
from fencepost.resources.s3.adapter import S3Resource
from fencepost.resources.s3.effect import S3Effect
from fencepost.resources.s3.object import S3Place
from fencepost.resources.s3.settings import Settings
from fencepost.resources.s3.signature import Credentials, signed

from ...servers.relay import relay_to
from ...servers.s3 import S3Server, s3, s3_server
from ...servers.scripted import scripted
from ..adapters import make_adapter
from ..closing import closing
from ..ledgers import ledger_of
from ..s3_subjects import KEYS, S3Subject
from ..subjects import attempt, attempt_of, token

__all__ = ["s3", "s3_server", "scripted"]

pytestmark = [pytest.mark.slow, pytest.mark.servers]

SECOND = 1_000_000_000


@pytest.mark.parametrize("delivered", [True, False])
async def test_a_lost_answer_is_looked_up_and_nothing_is_done_twice(s3: S3Server, delivered: bool) -> None:
    subject = S3Subject(s3)
    async with relay_to(s3.port) as relay:
        resource = subject.node(endpoint=f"http://127.0.0.1:{relay.port}")
        await resource.open()
        await resource.claim(token(1), "n1")
        relay.cut_at(b"PUT /bucket", delivered=delivered)
        (outcome,) = await resource.execute(token(1), "n1", [attempt("a", 1)])
        assert relay.cuts == 1
        assert (outcome.status, outcome.replayed) == (AttemptStatus.SUCCEEDED, False)
        assert subject.world() == ["a"]
        await resource.close()
    assert check_ledger(subject.ledger()) == []


async def test_a_frozen_server_times_out(s3: S3Server) -> None:
    subject = S3Subject(s3)
    resource = subject.node(connect_timeout_ns=SECOND // 10, answer_timeout_ns=SECOND // 10)
    patient = subject.node(answer_timeout_ns=60 * SECOND, connect_timeout_ns=60 * SECOND)
    await patient.open()
    await patient.claim(token(1), "n1")
    await resource._object.client.open()
    assert s3.process is not None
    s3.process.send_signal(signal.SIGSTOP)
    try:
        with pytest.raises(ResourceUnavailable) as error:
            await resource.execute(token(1), "n1", [attempt("a", 1)])
        assert error.value.outcome in (Outcome.RETRY, Outcome.UNKNOWN)
    finally:
        s3.process.send_signal(signal.SIGCONT)
    (outcome,) = await patient.execute(token(1), "n1", [attempt("a", 1)])
    assert outcome.status is AttemptStatus.SUCCEEDED
    assert subject.world() == ["a"]
    await resource.close()
    await patient.close()


async def test_the_resource_must_be_claimed_again_after_its_object_was_deleted(s3: S3Server) -> None:
    subject = S3Subject(s3)
    resource = subject.node()
    await resource.open()
    await resource.claim(token(2), "n1")
    s3.call("DELETE", "/bucket/fencepost/ledger.json")
    with pytest.raises(ResourceUnavailable, match="restored to an earlier state"):
        await resource.execute(token(2), "n1", [attempt("a")])
    assert await resource.claim(token(2), "n1") is None
    (outcome,) = await resource.execute(token(2), "n1", [attempt("a")])
    assert outcome.status is AttemptStatus.SUCCEEDED
    await resource.close()


@pytest.mark.parametrize("body", [b"hello", b"{}", b'{"format":2,"revision":1,"writer":"","ledger":null,"values":{}}'])
async def test_an_object_that_fencepost_did_not_write_is_left_alone(s3: S3Server, body: bytes) -> None:
    subject = S3Subject(s3)
    s3.call("PUT", "/bucket/fencepost/ledger.json", body)
    resource = subject.node()
    await resource.open()
    with pytest.raises(ConfigurationError, match="cannot be read"):
        await resource.claim(token(1), "n1")
    assert s3.call("GET", "/bucket/fencepost/ledger.json") == (200, body)
    await resource.close()


async def test_a_missing_bucket_is_reported(s3: S3Server) -> None:
    place = {"bucket": "nowhere", "key": "key", "endpoint": s3.endpoint}
    resource = make_adapter(S3Resource, "ledger", effects={"credit": S3Effect([["delete", "a"]])}, **place, **KEYS)
    with pytest.raises(ResourceUnavailable, match="404 NoSuchBucket") as error:
        await resource.open()
    assert "secret" not in str(error.value.as_dict())
    await resource.close()


async def test_an_object_at_its_size_limit_accepts_a_command_that_shrinks_it(s3: S3Server) -> None:
    effects = {"put": [["set", "{name}", "{text}"]], "drop": [["delete", "{name}"]]}
    resource = S3Subject(s3).node(effects=effects, object_bytes_max=20_000)
    await resource.open()
    big = {"name": "big", "text": "x" * 15_000}
    first, second = await resource.execute(
        token(1),
        "n1",
        [attempt_of(big, "a", 1, effect="put"), attempt_of({**big, "name": "more"}, "b", 2, effect="put")],
    )
    assert (first.status, second.status) == (AttemptStatus.SUCCEEDED, AttemptStatus.NOT_ATTEMPTED)
    assert "object_max" in second.error
    await resource.execute(token(1), "n1", [attempt_of({"name": "big"}, "c", 3, effect="drop")])
    (again,) = await resource.execute(token(1), "n1", [attempt_of({**big, "name": "more"}, "b", 2, effect="put")])
    assert again.status is AttemptStatus.SUCCEEDED
    await resource.close()


async def test_each_type_of_effect_step_changes_the_json_document(s3: S3Server) -> None:
    subject = S3Subject(s3)
    effects = {
        "pay": [
            ["add", "balance:{account}", "{cents}"],
            ["at-least", "balance:{account}", "-100"],
            ["append", "entries", "{payload}"],
            ["set", "last {account}", "{account}: {cents}"],
            ["delete", "missing"],
        ],
    }
    resource = subject.node(effects=effects)
    await resource.open()
    payments = [{"account": "ä", "cents": 5}, {"account": "ä", "cents": -105}, {"account": "ä", "cents": -106}]
    found = await resource.execute(
        token(1), "n1", [attempt_of(each, f"a{place}", place, effect="pay") for place, each in enumerate(payments, 1)]
    )
    assert [outcome.status for outcome in found] == [
        AttemptStatus.SUCCEEDED,
        AttemptStatus.SUCCEEDED,
        AttemptStatus.FAILED,
    ]
    assert json.loads(found[1].result) == {"results": [-100, -100, 2, None, False]}
    assert subject.values() == {"balance:ä": -100, "entries": payments[:2], "last ä": "ä: -105"}
    await resource.close()


# -- incompatible servers --


async def claim_at(server, **settings):
    place = {"bucket": "bucket", "key": "key", "endpoint": server.url, **settings}
    async with closing(make_adapter(S3Resource, "ledger", effects={}, **place, **KEYS)) as resource:
        await resource.open()
        await resource.claim(token(1), "n1")
    return resource


def empty_store(request, accepts=('"1"',)):
    """Answer as a store that holds only the object used to test conditional writes. That object's ETag is "1"."""
    if request.method == "GET":
        status = 200 if request.path.endswith(".probe") else 404
    else:
        status = 412 if ".probe" in request.path and request.headers["If-Match"] not in accepts else 200
    return status, {"ETag": '"1"', "Set-Cookie": "a=1"}, b""


@pytest.mark.parametrize("accepts", [['"1"', "1"], ["1"]])
async def test_an_etag_loses_its_quotes_only_for_a_store_that_needs_it(scripted, accepts):
    scripted.answer = lambda got: empty_store(got, accepts)
    place = {"bucket": "bucket", "key": "key", "endpoint": scripted.url}
    async with closing(make_adapter(S3Resource, "ledger", effects={}, **place, **KEYS)) as resource:
        await resource.open()
        for term in (1, 2):
            await resource.claim(token(term), "n1")
    assert (resource.guarantee, scripted.requests[-1].headers["If-Match"]) == (Guarantee.FENCED, accepts[0])


@pytest.mark.parametrize(
    ("accepts", "says"),
    [([], "refuses If-Match even with an object's current ETag"), (["1", "0" * 32], "does not honour If-Match")],
    ids=["refuses every form", "ignores the form without quotes"],
)
async def test_a_store_without_a_working_form_of_if_match_is_refused(scripted, accepts, says):
    scripted.answer = lambda got: empty_store(got, accepts)
    with pytest.raises(ConfigurationError, match=says):
        await claim_at(scripted)


@pytest.mark.parametrize(
    ("key", "variable", "sent"),
    [("own", "", None), ("own", "AWS_SESSION_TOKEN", "session"), ("amazon", "", "session"), ("ASIA1", "", "session")],
)
async def test_an_aws_session_token_is_sent_only_with_its_own_access_key(scripted, key, variable, sent):
    scripted.answer = empty_store
    names = {"access_key_env": "KEY", "secret_key_env": "KEY", "session_token_env": variable}
    settings = Settings(name="ledger", bucket="bucket", endpoint=scripted.url, **names)
    await ledger_of(settings, {"KEY": key, "AWS_ACCESS_KEY_ID": "amazon", "AWS_SESSION_TOKEN": "session"})
    assert [each.headers["X-Amz-Security-Token"] for each in scripted.requests] == [sent]


async def test_throttling_is_waited_out_and_no_cookie_is_kept(scripted):
    scripted.answer = lambda got: (429, {"Retry-After": "0"}, b"") if len(scripted.requests) % 2 else empty_store(got)
    assert (await claim_at(scripted)).guarantee is Guarantee.FENCED
    assert not any(each.headers["Cookie"] for each in scripted.requests)


async def test_lasting_throttling_after_a_lost_answer_leaves_the_outcome_unknown(scripted):
    statuses = [500, 429, 429, 429, 429]
    scripted.answer = lambda got: (
        (statuses.pop(0), {"Retry-After": "0"}, b"") if b"ledger" in got.body else empty_store(got)
    )
    with pytest.raises(ResourceUnavailable, match="refuses: 429") as caught:
        await claim_at(scripted)
    assert (caught.value.outcome, statuses) == (Outcome.UNKNOWN, [])


async def test_a_denied_read_suggests_granting_the_permission_to_list_the_bucket(scripted):
    scripted.answer = lambda got: (403, {}, b"<Code>AccessDenied</Code>") if got.method == "GET" else empty_store(got)
    with pytest.raises(ResourceUnavailable, match="s3:ListBucket"):
        await claim_at(scripted)


async def test_a_store_that_ignores_if_match_on_a_missing_object_is_keyed_if_allowed(scripted):
    scripted.answer = lambda got: (200, {}, b"") if ".probe-" in got.path else empty_store(got)
    resource = await claim_at(scripted, allow_keyed=True)
    assert (resource.guarantee, resource.absence_is_final) == (Guarantee.KEYED, False)
    assert [each.method for each in scripted.requests if ".probe-" in each.path] == ["PUT", "DELETE"]


async def test_a_store_that_ignores_if_match_on_a_missing_object_is_refused_until_it_is_upgraded(scripted):
    scripted.answer = lambda got: (200, {}, b"") if ".probe-" in got.path else empty_store(got)
    place = {"bucket": "bucket", "key": "key", "endpoint": scripted.url}
    async with closing(make_adapter(S3Resource, "ledger", effects={}, **place, **KEYS)) as resource:
        with pytest.raises(ResourceUnavailable, match="not safe to use: the store ignores If-Match"):
            await resource.open()
        scripted.answer = empty_store
        await resource.open()
        assert resource.guarantee is Guarantee.FENCED


async def test_a_deleted_object_is_not_created_again(s3):
    machine = OutboxMachine()
    async with closing(S3Subject(s3).node()) as resource:
        first_use_of(resource).follow(machine)
        await resource.open()
        machine.tokens[resource.name] = Activation(resource.name, token(1), "n1", "fenced")
        with pytest.raises(ResourceUnavailable, match="is missing, and this cluster has used the resource before"):
            await resource.open()
        first_use_of(resource).starts_anew = True
        await resource.open()
        await resource.claim(token(2), "n1")
        first_use_of(resource).starts_anew = False
        await resource.open()


async def test_bucket_versioning_causes_one_warning(s3):
    s3.call("PUT", "/bucket?versioning", b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>")
    async with closing(S3Subject(s3).node()) as resource:
        await resource.open()
        with capture_logs() as logs:
            await resource.claim(token(1), "n1")
            await resource.claim(token(2), "n1")
    assert ["lifecycle" in each["next_step"] for each in logs] == [True]


@pytest.mark.parametrize(
    ("answers", "condition"),
    [({}, "If-None-Match"), ({"If-None-Match": 412}, "If-Match"), ({"If-None-Match": 501}, "If-None-Match")],
)
async def test_a_store_that_ignores_conditions_is_detected(scripted, answers, condition):
    scripted.answer = lambda got: (
        answers.get("If-Match" if got.headers["If-Match"] else "If-None-Match", 200),
        {},
        b"",
    )
    with pytest.raises(ConfigurationError, match=f"does not honour {condition} "):
        await claim_at(scripted)


async def test_an_unreachable_server_is_not_a_lost_answer() -> None:
    place = {"bucket": "bucket", "key": "key", "endpoint": "http://127.0.0.1:1"}
    resource = make_adapter(S3Resource, "ledger", effects={}, **place, **KEYS)
    with pytest.raises(ResourceUnavailable, match="cannot be reached") as error:
        await resource.open()
    assert error.value.outcome is Outcome.RETRY
    await resource.close()


# -- the signature ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("session", ["", "a session/token+"])
@pytest.mark.parametrize("key", ["fencepost/ledger.json", "a b/ü~+.json"])
@pytest.mark.parametrize(("method", "body"), [("GET", b""), ("PUT", b'{"a":1}')])
def test_the_request_signature_matches_amazons_example(
    monkeypatch: pytest.MonkeyPatch, method: str, body: bytes, key: str, session: str
) -> None:
    now = datetime(2026, 3, 4, 5, 6, 7, tzinfo=UTC)
    place = S3Place("bucket", key, "eu-central-1")
    host = "bucket.s3.eu-central-1.amazonaws.com"
    assert place.url.startswith(f"https://{host}/")
    headers = {"If-Match": '"0123"', "Content-Type": "application/json"}
    ours = signed(
        method,
        host,
        place.url.removeprefix(f"https://{host}"),
        headers,
        body,
        region="eu-central-1",
        credentials=Credentials("AKID", "secret", session),
        now_ns=int(now.timestamp()) * SECOND,
    )
    theirs = AWSRequest(method, place.url, dict(headers), body)
    theirs.context["payload_signing_enabled"] = True
    monkeypatch.setattr("botocore.auth.get_current_datetime", lambda: now.replace(tzinfo=None), raising=False)
    monkeypatch.setattr("botocore.compat.get_current_datetime", lambda: now.replace(tzinfo=None), raising=False)
    S3SigV4Auth(TheirCredentials("AKID", "secret", session or None), "s3", "eu-central-1").add_auth(theirs)
    assert ours["X-Amz-Date"] == theirs.headers["X-Amz-Date"] == "20260304T050607Z"
    assert ours["Authorization"] == theirs.headers["Authorization"]
    assert "secret" not in repr(Credentials("AKID", "secret", "secret"))


@pytest.mark.parametrize(
    ("place", "url"),
    [
        (S3Place("b", "k/a", "eu-west-1"), "https://b.s3.eu-west-1.amazonaws.com/k/a"),
        (S3Place("b.c", "k", "eu-west-1"), "https://s3.eu-west-1.amazonaws.com/b.c/k"),
        (S3Place("b", "k", "auto", "https://x.r2.example/"), "https://x.r2.example/b/k"),
    ],
)
def test_the_url_of_an_object_is_built_from_the_settings(place: S3Place, url: str) -> None:
    assert place.url == url


@pytest.mark.parametrize("steps", [[["set", "a"]], [["increase", "a", "1"]], [[]], [["delete", "{a"]]])
def test_invalid_steps_are_refused(steps: list[list[str]]) -> None:
    with pytest.raises(ConfigurationError, match=r"effect 'put': the steps are not usable"):
        make_adapter(S3Resource, "s", effects={"put": S3Effect(steps)}, bucket="b", **KEYS)


async def test_a_command_that_would_make_the_object_too_large_does_not_block_the_next(s3):
    resource = S3Subject(s3).node(effects={"credit": [["set", "a", "{text}"]]}, object_bytes_max=20_000)
    await resource.open()
    attempts = [attempt_of({"text": "x" * 30_000}, "a", 1), attempt_of({"text": "x"}, "b", 2)]
    outcomes = await resource.execute(token(1), "n1", attempts)
    await resource.close()
    assert [each.status.name for each in outcomes] == ["NOT_ATTEMPTED", "SUCCEEDED"]
