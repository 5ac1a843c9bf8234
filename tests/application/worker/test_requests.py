"""How a worker reads requests, and what it answers if no handler gives an outcome."""

import json
from contextlib import closing

import pytest

from fencepost import Worker

from .serving import documented_call, outbox_of, through_wsgi


@pytest.fixture
def worker():
    with closing(Worker(outbox_of(lambda *_: "charged"), allow_unsigned=True)) as worker:
        yield worker


def test_health_check_needs_no_call(worker):
    assert through_wsgi(worker, "GET") == ("200 OK", b'{"worker":"ready"}')
    assert through_wsgi(worker, "HEAD") == ("200 OK", b"")


def test_wsgi_reads_a_call_that_a_proxy_sends_without_a_length(worker):
    _, reply = through_wsgi(worker, "POST", documented_call(), chunked=True)
    assert json.loads(reply)["result"] == "charged"


async def test_asgi_reads_a_call_that_arrives_in_parts(worker):
    call, sent = documented_call(), []
    parts = [{"body": call[:9], "more_body": True}, {"body": call[9:]}]

    async def receive():
        return {"type": "http.request", **parts.pop(0)}

    async def send(message):
        sent.append(message)

    await worker.asgi()({"type": "http", "method": "POST", "headers": []}, receive, send)
    assert json.loads(sent[-1]["body"])["result"] == "charged"


@pytest.mark.parametrize(("action", "outcome"), [("claim", "not_attempted"), ("execute", "missing")])
def test_worker_without_the_resource_does_not_pass_for_one_without_a_claim_hook(worker, action, outcome):
    _, reply = through_wsgi(worker, "POST", documented_call(action=action, resource="other"))
    assert json.loads(reply)["outcome"] == outcome
