"""A program that uses the clients, for type checkers. It is not run."""

from datetime import UTC, datetime, timedelta
from typing import Any, assert_type

from fencepost import (
    Answer,
    Client,
    Command,
    CommandDecision,
    CommandDetail,
    CommandState,
    CommandSummary,
    Log,
    Member,
    Membership,
    Status,
    SyncClient,
)


async def main() -> None:
    async with Client(timeout_s=timedelta(seconds=5)) as client:
        answer = await client.submit(Command("order-17", "payments", "charge", payload={"cents": 250}))
        assert_type(answer.state is CommandState.SUCCEEDED, bool)
        assert_type(answer.state == "succeeded", bool)
        assert_type(answer.value, Any)
        assert_type(await client.get("order-17", wait=True), CommandDetail)
        async for command in client.commands(state="dead", resource="payments", since=datetime.now(UTC)):
            assert_type(command, CommandSummary)
        assert_type(await client.cancel("order-17"), CommandDecision)
        assert_type(await client.status(), Status)
        assert_type(await client.members(), list[Member])
        assert_type(await client.add_member("n4", "host:7001"), Membership)
        async for sent, _ in client.submit_many([Command("a", "b", "c")]):
            assert_type(sent, Command)


async def records(client: Client, sync: SyncClient) -> None:
    assert_type((await Log("events.db").read())[0].data, bytes)
    assert_type((await Log("events.db", datetime, max_age=60).read())[0].data, datetime)
    assert_type(await client.log().append(b"paid", id="payment-7"), int)
    async for record in client.log(datetime).follow(1):
        assert_type(record.data, datetime)
    assert_type(next(sync.log().follow()).data, bytes)
    assert_type(sync.log(datetime).read()[0].data, datetime)


def blocking(client: SyncClient) -> str:
    answer = client.submit(Command("order-17", "payments", "charge", deadline=timedelta(hours=1)))
    assert_type(answer, Answer)
    assert_type(client.get("order-17").history[0].index, int)
    assert_type(next(client.commands(state=CommandState.DEAD)), CommandSummary)
    assert_type(client.status().resources["payments"].pending, int)
    assert_type(client.add_member("n4", "host:7001"), Membership)
    assert_type(client.redrive("order-17")["definite"], bool)
    return answer.state
