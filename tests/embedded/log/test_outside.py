"""A log on real ports: threads, other loops and roles."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import pytest

from fencepost import Credentials, LogInfo, PermissionDenied, SyncClient
from fencepost.api.credentials import CreateToken
from fencepost.base.principal import make_token, token_hash
from fencepost.embedded.log.changes import Truncate

from .support import data_of, logs, outcomes

pytestmark = pytest.mark.slow


async def test_threads_share_a_blocking_client():
    def use(endpoints):
        with SyncClient(endpoints) as client, ThreadPoolExecutor(8) as threads:
            log = client.log(int)
            followed = threads.submit(lambda: list(islice(log.follow(cursor="c"), 50)))
            offsets = list(threads.map(log.append, range(50)))
            assert {each.offset: each.data for each in followed.result()} == dict(zip(offsets, range(50), strict=True))
            assert log.read(49, 1) == followed.result()[48:49]
            assert (log.save_cursor("c", followed.result()[-1]), log.truncate(before=50)) == (50, 50)
            assert log.info() == LogInfo(50, 50, 1, {"c": 50})
            log.delete_cursor("c")
            return log.append(1, 2, id="a", expected=50), log.info().cursors

    async with logs(1, log={"record_type": int}) as cluster:
        assert await asyncio.to_thread(use, cluster.endpoints) == (52, {})


async def test_the_log_of_a_node_works_on_other_event_loops():
    async with logs(1) as cluster:
        log = cluster.machines["n1"]

        async def use(data):
            return (await anext(log.follow(await log.append(data)))).data

        sent = [b"%d" % n for n in range(4)]
        assert await asyncio.gather(*(asyncio.to_thread(asyncio.run, use(data)) for data in sent)) == sent
        assert sorted(await data_of(log)) == sent


@pytest.mark.parametrize(
    ("role", "allowed"),
    [
        ("read", {"read", "follow", "info"}),
        ("submit", {"append", "save", "delete"}),
        ("submit:bank", set()),
        ("operate", {"read", "follow", "info", "truncate"}),
        ("operate submit", {"read", "follow", "info", "append", "save", "delete", "truncate", "propose"}),
    ],
)
async def test_each_call_needs_its_role(role, allowed):
    token = make_token("caller", bytes(32))
    async with (
        logs(1) as cluster,
        cluster.client() as admin,
        cluster.client(credentials=Credentials(token=token)) as client,
    ):
        await admin.log().append(b"a")
        await admin.ask(CreateToken("caller", token_hash(token), role.split()))
        log = client.log()
        calls = {
            "read": log.read(),
            "follow": anext(log.follow()),
            "info": log.info(),
            "append": log.append(b"b"),
            "save": log.save_cursor("c", 1),
            "delete": log.delete_cursor("c"),
            "truncate": log.truncate(before=1),
            "propose": client.propose(Truncate(1)),
        }
        ended = dict(zip(calls, await outcomes(*calls.values()), strict=True))
        assert {name for name, each in ended.items() if not isinstance(each, type)} == allowed
        assert {each for each in ended.values() if isinstance(each, type)} <= {PermissionDenied}
