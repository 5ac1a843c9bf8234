"""Unusual answers of an API, and what must not leak from one request into messages or the next request."""

import gzip
import json
import logging
import socket
import time

import pytest

from fencepost.base.errors import Outcome, ResourceUnavailable
from fencepost.resources.common.http.client import retry_after_ns
from fencepost.resources.http.adapter import HttpResource
from fencepost.resources.http.effect import HttpEffect

from ...servers.scripted import scripted
from ..adapters import make_adapter
from ..closing import closing
from ..subjects import attempt_of, token

__all__ = ["scripted"]

DEEP = "[" * 512 + "]" * 512
REPLAYED = {"Idempotent-Replayed": "true"}


async def send(url, path="/orders", payload=None, times=1, **options):
    async with closing(
        make_adapter(HttpResource, "api", url=url, effects={"credit": HttpEffect(path)}, cluster_id="c", **options)
    ) as resource:
        await resource.open()
        for _ in range(times):
            [outcome] = await resource.execute(token(1), "n1", [attempt_of(payload)])
    return outcome


@pytest.mark.parametrize(
    ("kind", "body", "kept"),
    [
        ("text/plain; charset=iso-8859-1", b"Z\xfcrich", {"body": "Zürich"}),
        ('application/json; Charset="Shift_JIS"', '["東京"]'.encode("shift_jis"), {"body": ["東京"]}),
        ("application/json; charset=iso-8859-1", '["ü"]'.encode(), {"body": ["ü"]}),
        ("application/json", '["ü"]'.encode("utf-16"), {"body": ["ü"]}),
        ("application/json", '["ü"]'.encode("utf-8-sig"), {"body": ["ü"]}),
        ("text/plain; charset=nonsense", b"ok", {"body": "ok"}),
        ("application/pdf", b"Z\xfcrich", {"body": None, "base64": "WvxyaWNo"}),
        ("application/json", b"[1e999]", {"body": "[1e999]"}),
        ("application/json", b'"\\ud800"', {"body": '"\\ud800"'}),
        pytest.param("application/json", DEEP.encode(), {"body": DEEP}, id="deep"),
    ],
)
async def test_an_answer_is_kept_as_a_value_as_text_or_as_bytes(scripted, kind, body, kept):
    scripted.answer = lambda _: (200, {"Content-Type": kind}, body)
    assert json.loads((await send(scripted.url)).result) == {"status": 200, **kept}


@pytest.mark.parametrize(("size", "kept"), [(2, {"body": "xx"}), (10**6, {"body": None, "cut": True})])
async def test_a_compressed_answer_is_inflated_up_to_the_limit(scripted, size, kept):
    scripted.answer = lambda _: (200, {"Content-Encoding": "gzip"}, gzip.compress(b"x" * size))
    assert json.loads((await send(scripted.url)).result) == {"status": 200, **kept}


@pytest.mark.parametrize(
    ("status", "headers", "options", "expected"),
    [
        (500, {}, {"times": 5}, "UNKNOWN"),
        (403, {"Retry-After": "1"}, {}, "RETRY"),
        (403, {"x-ratelimit-remaining": "0"}, {}, "RETRY"),
        (403, {"x-ratelimit-remaining": "9"}, {}, "FAILED"),
        (403, {"Retry-After": "1", **REPLAYED}, {}, "FAILED"),
        (409, REPLAYED, {}, "DOUBT"),
        (409, {}, {"conflict": "retry"}, "RETRY"),
        (409, {}, {"conflict": "failed"}, "FAILED"),
        (409, {}, {"conflict": "succeeded"}, "SUCCEEDED"),
        (303, {"Location": "/orders/7"}, {}, "DOUBT"),
        (308, {"Location": "http://["}, {}, "UNKNOWN"),
    ],
)
async def test_status_and_headers_decide_the_outcome(scripted, status, headers, options, expected):
    scripted.answer = lambda _: (status, headers, b"")
    assert (await send(scripted.url, **options)).status.name == expected


async def test_only_a_redirect_to_a_trailing_slash_is_followed(scripted):
    moved = {"/orders?a=1": "/orders/?a=1", "/old": "/login?session=s3cret"}
    scripted.answer = lambda got: (308, {"Location": moved[got.path]}, b"") if got.path in moved else (200, {}, b"")
    assert (await send(scripted.url, "/orders?a=1", [1])).status.name == "SUCCEEDED"
    assert [(each.body, each.headers["Idempotency-Key"]) for each in scripted.requests] == [(b"[1]", '"a"')] * 2
    assert "redirects to /login, which is not followed" in (await send(scripted.url, "/old")).error
    assert len(scripted.requests) == 3


async def test_a_request_that_http_cannot_carry_fails(scripted):
    too_long = await send(scripted.url, "/{v}", {"v": "x" * 70_000})
    bad_header = await send(scripted.url, key_header="my key")
    assert (too_long.status.name, bad_header.status.name, scripted.requests) == ("FAILED", "FAILED", [])


async def test_a_stalled_tls_handshake_counts_as_not_sent_and_its_error_omits_the_url_path():
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(ResourceUnavailable) as caught:
        await send(
            f"https://127.0.0.1:{silent.getsockname()[1]}/s3cret", connect_timeout_ns=50_000_000, answer_timeout_ns=1
        )
    assert caught.value.outcome is Outcome.RETRY
    assert "s3cret" not in str(caught.value.as_dict())


@pytest.mark.parametrize("status", [301, 404])
async def test_secrets_that_an_api_echoes_are_in_no_error_or_log(scripted, caplog, status):
    caplog.set_level(logging.INFO)
    scripted.answer = lambda got: (
        status,
        {"Location": got.path},
        f"{got.path} {got.headers['Authorization']}".encode(),
    )
    outcome = await send(f"{scripted.url}/hooks/s3cret", "/say/s3cretABCDEFGHIJKL", authorization="Bearer s3cretkey ")
    assert "/***/say/***" in outcome.error
    assert "s3cret" not in outcome.error + caplog.text


async def test_cookies_are_not_kept_and_a_user_in_the_url_is_sent(scripted):
    scripted.answer = lambda _: (200, {"Set-Cookie": "session=1; Path=/"}, b"")
    await send(scripted.url.replace("//", "//a:b@"), times=2)
    sent = [(each.headers["Cookie"], each.headers["Authorization"]) for each in scripted.requests]
    assert sent == [(None, "Basic YTpi")] * 2


@pytest.mark.parametrize("value", ["86400", "9" * 30, "Fri, 01 Jan 2100 00:00:00 GMT"])
async def test_retry_after_is_honoured_for_at_most_an_hour(scripted, value):
    scripted.answer = lambda _: (429, {"Retry-After": value}, b"")
    assert (await send(scripted.url)).pause_ns == 3600 * 10**9


@pytest.mark.parametrize(("value", "pause_ms"), [("2.0", 2000), ("0.25", 250), ("1, 3", 3000), ("1.2.3", 0)])
async def test_retry_after_may_have_a_fraction_or_be_repeated(scripted, value, pause_ms):
    scripted.answer = lambda _: (429, {"Retry-After": value}, b"")
    assert (await send(scripted.url)).pause_ns == pause_ms * 10**6


@pytest.mark.parametrize("value", ["Thu Jan  1 00:00:10 1970", "Thu, 01 Jan 1970 00:00:10 -0000"])
def test_retry_after_without_a_zone_is_in_utc(monkeypatch, value):
    try:
        with monkeypatch.context() as patch:
            patch.setenv("TZ", "JST-9")
            time.tzset()
            assert retry_after_ns({"Retry-After": value}, 0) == 10 * 10**9
    finally:
        time.tzset()


@pytest.mark.parametrize(
    ("applied", "more", "found"),
    [
        ("false", "0", "NOT_APPLIED"),
        ("false", "NaN", "UNKNOWN"),
        ("false", json.dumps("x" * 40_000), "UNKNOWN"),
        ("true", json.dumps("x" * 40_000), "APPLIED"),
    ],
    ids=["plain", "invalid", "long", "long and applied"],
)
async def test_a_denial_that_cannot_be_parsed_is_not_taken_for_a_confirmation(scripted, applied, more, found):
    scripted.answer = lambda _: (200, {}, f'{{"applied": {applied}, "more": {more}}}'.encode())
    effects = {"credit": HttpEffect("/orders", query="/orders/{operation_id}")}
    async with closing(make_adapter(HttpResource, "api", url=scripted.url, effects=effects, cluster_id="c")) as api:
        await api.open()
        assert (await api.query(attempt_of(None))).found.name == found
