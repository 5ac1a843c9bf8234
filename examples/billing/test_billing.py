from datetime import UTC, datetime, timedelta

import httpx
import pytest
import pytest_asyncio

import billing
import provider
from fencepost import Ending
from fencepost.testing import Stuck

pytestmark = pytest.mark.asyncio


@pytest_asyncio.fixture
async def web():
    """The application on empty tables. This client does not run the lifespan, so the application starts no node."""
    for records in (provider.charges, provider.receipts, provider.requests, provider.responses):
        records.clear()
    async with billing.engine.begin() as connection:
        for model in (billing.Invoice, billing.Subscription):
            await connection.run_sync(model.__table__.drop, checkfirst=True)
        await connection.run_sync(billing.Base.metadata.create_all)
    async with httpx.AsyncClient(transport=httpx.ASGITransport(billing.app), base_url="http://billing") as client:
        yield client
    await billing.engine.dispose()


@pytest.fixture
def runner(web, outbox_runner):
    return outbox_runner(billing.outbox)


async def subscribe(web, card="good"):
    response = await web.post("/subscriptions", json={"email": "ada@example.org", "card": card})
    return f"/subscriptions/{response.json()}"


@pytest.mark.parametrize("card", ["good", "busy", "lost"])
async def test_a_subscriber_is_charged_once_and_gets_a_receipt(web, runner, card):
    subscription = await subscribe(web, card)
    await runner.drain_async()
    assert (await web.get(subscription)).json() == ["succeeded"]
    assert provider.charges == [{"id": "ch_1", "order": "1-0", "cents": 900}]
    assert provider.receipts == [{"charge": "ch_1", "email": "ada@example.org"}]


async def test_a_subscription_renews_each_month_until_it_is_cancelled(web, runner):
    await runner.advance_async(datetime(2101, 1, 31, 12, tzinfo=UTC))
    subscription = await subscribe(web)
    await runner.advance_async(datetime(2101, 2, 28, 11, tzinfo=UTC))
    assert len(provider.charges) == 1
    await runner.advance_async(datetime(2101, 3, 31, 11, tzinfo=UTC))
    assert len(provider.charges) == 2
    await web.delete(subscription)
    await runner.advance_async(timedelta(days=365))
    assert (await web.get(subscription)).json() == ["succeeded", "succeeded", "cancelled"]
    assert len(provider.charges) == len(provider.receipts) == 2


async def test_an_ending_that_a_restore_repeats_sends_no_second_receipt(web, runner):
    subscription = await subscribe(web)
    await runner.drain_async()
    await web.delete(subscription)
    customer = billing.Customer(email="ada@example.org", card="good")
    bill = billing.Bill(subscription=1, customer=customer, started=datetime.now(UTC))
    ending = Ending(
        command_id="invoice-1-0",
        resource="stripe",
        effect="charge",
        state="succeeded",
        request=bill,
        result="ch_1",
        error=None,
    )
    async with billing.Session.begin() as session:
        await billing.settle.enqueue_async(session, ending)
    await runner.drain_async()
    assert len(provider.receipts) == 1


async def test_a_declined_card_ends_the_subscription(web, runner):
    subscription = await subscribe(web, "declined")
    await runner.advance_async(timedelta(days=62))
    assert (await web.get(subscription)).json() == ["failed"]
    assert provider.charges == provider.receipts == []


async def test_a_server_error_is_not_taken_for_a_decline(web, runner):
    subscription = await subscribe(web, "error-after")
    with pytest.raises(Stuck, match=r"invoice-1-0.*something went wrong"):
        await runner.drain_async()
    assert (await web.get(subscription)).json() == []
    assert len(provider.charges) == 1
