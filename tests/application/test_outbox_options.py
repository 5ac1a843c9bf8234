"""Schedules, deadlines, horizons and queries of an embedded outbox. These run on virtual time."""

import asyncio
from datetime import UTC, datetime, timedelta

import pytest

from fencepost import CommandFailed, CommandInvalid, ConfigurationError, Outbox, OutcomeUnknown, Retry
from fencepost.testing import Cluster, simulate

from ..embedded.support import Mail, Sent

MAIL = Mail("a", 1)


def one_node(outbox):
    return Cluster(1, outbox=lambda: outbox, heartbeat_s=1, election_timeout_s=timedelta(seconds=3))


def test_a_command_waits_for_not_before_and_expires_at_its_deadline():
    outbox, calls = Outbox(), []
    outbox.handlers("mail", guarantee="keyed")

    @outbox.effect("send", resource="mail", payload=Mail, timeout_s=timedelta(seconds=1))
    def send(context, mail) -> None:
        calls.append(asyncio.get_running_loop().time())

    async def main():
        async with one_node(outbox):
            began = asyncio.get_running_loop().time()
            handle = await outbox.submit(send, MAIL, not_before=timedelta(minutes=1))
            with pytest.raises(OutcomeUnknown):
                await handle.result(timeout_s=timedelta(seconds=50))
            await handle.result()
            assert 60 <= calls[0] - began < 62
            with pytest.raises(CommandFailed, match="deadline"):
                await (await outbox.submit(send, MAIL, deadline=datetime(2020, 1, 1, tzinfo=UTC))).result()
            with pytest.raises(CommandInvalid, match="no time zone"):
                await outbox.submit(send, MAIL, deadline=datetime(2099, 1, 1))
            assert len(calls) == 1

    simulate(main())


def test_retries_end_in_doubt_at_the_horizon():
    outbox, calls = Outbox(), []
    retry = Retry(max_attempts=1000, backoff_s=timedelta(seconds=2), backoff_max_s=2)
    outbox.handlers("mail", guarantee="keyed", horizon=timedelta(seconds=20), retry=retry)

    @outbox.effect("send", resource="mail", payload=Mail)
    async def send(context, mail) -> None:
        calls.append(asyncio.get_running_loop().time())
        raise ConnectionResetError

    async def main():
        async with one_node(outbox):
            with pytest.raises(OutcomeUnknown, match="in doubt"):
                await (await outbox.submit(send, MAIL)).result(timeout_s=100)

    simulate(main())
    assert 15 < calls[-1] - calls[0] <= 20
    with pytest.raises(ConfigurationError, match="only for a keyed"):
        outbox.handlers("ledger", guarantee="fenced", horizon=60)


@pytest.mark.parametrize("failures", [0, 3])
def test_query_settles_a_command_whose_answer_was_lost(failures):
    outbox, sent, asked = Outbox(), [], []
    outbox.handlers("mail", guarantee="naked", allow_duplicates=True)

    async def find(context, mail):
        asked.append(mail)
        if len(asked) <= failures:
            raise ConnectionRefusedError
        return Sent("found", 1) if mail in sent else None

    tick = outbox.effect("tick", resource="mail", payload=Mail)(lambda context, mail: None)

    @outbox.effect("send", resource="mail", payload=Mail, query=find)
    async def send(context, mail) -> Sent:
        sent.append(mail)
        raise ConnectionResetError

    async def main():
        async with one_node(outbox):
            await outbox.submit(send, MAIL, id="a")
            await (await outbox.submit(tick, MAIL, not_before=timedelta(seconds=20))).result()
            return await (await outbox.submit(send, MAIL, id="a")).result()

    assert simulate(main()) == Sent("found", 1)
    assert sent == [MAIL]
