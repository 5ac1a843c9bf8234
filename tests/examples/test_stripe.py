"""The table of docs/handlers.md: the stripe package's exceptions, with the mock provider on loopback."""

import asyncio
import threading
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
import requests
import stripe

from fencepost import Outbox, Permanent, Retry, Retryable
from fencepost.testing import Cluster

from ..project.tree import ROOT
from ..waiting import eventually_async
from .programs import module

pytestmark = pytest.mark.slow


@pytest.fixture
def api(monkeypatch):
    provider = module(ROOT / "examples/billing/provider.py")
    with provider.Server(("127.0.0.1", 0), provider.Handler) as server, requests.Session() as session:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        monkeypatch.setenv("STRIPE_URL", f"http://127.0.0.1:{server.server_port}")
        monkeypatch.delenv("STRIPE_KEY", raising=False)
        monkeypatch.setattr(requests, "Session", lambda: session)  # The package never closes its own.
        payments = module(ROOT / "examples/billing/payments.py")

        def pay(card, key="key", cents=100, **options):
            intent = {"amount": cents, "currency": "eur", "payment_method": card, "metadata": {"order": key}}
            return payments.client.v1.payment_intents.create(intent, {"idempotency_key": key, **options}).latest_charge

        def handler(*arguments, **options):
            with contextmanager(payments.outcomes)(None):
                return pay(*arguments, **options)

        yield SimpleNamespace(provider=provider, pay=pay, handler=handler, outcomes=payments.outcomes)
        server.shutdown()


@pytest.mark.parametrize(
    ("card", "raised", "meaning", "final"),
    [
        ("declined", stripe.CardError, Permanent, True),
        ("unknown", stripe.InvalidRequestError, Permanent, False),
        ("busy", stripe.RateLimitError, Retryable, None),
    ],
)
def test_a_refusal_means_that_nothing_was_charged(api, card, raised, meaning, final):
    with pytest.raises(meaning) as caught:
        api.handler(card)
    assert type(caught.value.__cause__) is raised
    assert getattr(caught.value, "final", None) is final
    assert api.provider.charges == []


@pytest.mark.parametrize(("status", "raised"), [(401, stripe.AuthenticationError), (403, stripe.PermissionError)])
def test_a_wrong_secret_key_is_retried_until_it_is_repaired(api, status, raised):
    api.provider.refusal = lambda *_: api.provider.error(status, "invalid_request_error", "no")
    with pytest.raises(Retryable) as caught:
        api.handler("good")
    assert type(caught.value.__cause__) is raised


def test_a_key_that_was_used_for_another_request_is_permanent(api):
    api.handler("good")
    with pytest.raises(Permanent) as caught:
        api.handler("good", cents=200)
    assert type(caught.value.__cause__) is stripe.IdempotencyError
    assert not caught.value.final


@pytest.mark.parametrize(
    ("card", "raised", "charges"),
    [("error-before", stripe.APIError, 0), ("error-after", stripe.APIError, 1), ("lost", stripe.APIConnectionError, 1)],
)
def test_a_server_error_or_a_lost_response_stays_unknown(api, card, raised, charges):
    with pytest.raises(raised):
        api.handler(card)
    assert len(api.provider.charges) == charges


async def test_a_request_in_progress_stays_unknown(api):
    arrived, proceed = threading.Event(), threading.Event()
    api.provider.delay = lambda: (arrived.set(), proceed.wait(30))
    first = asyncio.create_task(asyncio.to_thread(api.handler, "slow"))
    await asyncio.to_thread(arrived.wait, 30)
    with pytest.raises(stripe.APIError) as caught:
        api.handler("slow")
    proceed.set()
    assert caught.value.http_status == 409
    assert await first == api.handler("slow") == "ch_1"


def test_the_packages_own_retry_would_hide_a_charge(api):
    """The response is lost and the retry gets a 429. The handler sees only that, and says that nothing was applied."""
    provider = api.provider
    provider.refusal = lambda *_: provider.charges and provider.error(429, "invalid_request_error", "too many")
    with pytest.raises(Retryable):
        api.handler("lost", max_network_retries=1)
    assert len(provider.charges) == 1


async def test_how_each_command_ends_on_a_node(api):
    outbox = Outbox()
    outbox.handlers("stripe", guarantee="keyed", retry=Retry(max_attempts=3, backoff_s=0))
    outbox.around(api.outcomes)
    charge = outbox.effect("charge", resource="stripe", payload=str)(lambda _, card: api.pay(card, card))
    expected = {
        **dict.fromkeys(["good", "busy", "lost"], "succeeded"),
        **dict.fromkeys(["declined", "unknown"], "failed"),
        **dict.fromkeys(["error-before", "error-after"], "in-doubt"),
    }
    async with Cluster(1, outbox=lambda: outbox) as cluster, cluster.client() as client:
        for card in expected:
            await (await outbox.submit(charge, card, id=card)).committed()

        async def as_expected():
            return {card: (await client.call("command.get", {"id": card}))["state"] for card in expected} == expected

        await eventually_async(as_expected)
    assert sorted(each["order"] for each in api.provider.charges) == ["busy", "error-after", "good", "lost"]
