"""A log of version 1 gets version 2 once every member is there, and its ids move to the index in steps."""

import asyncio

import pytest

from fencepost import Busy, OperationIdReused
from fencepost.embedded.log import ids
from fencepost.machines.applying.features import Features
from fencepost.machines.verdicts.gate import ProgramGate

from ...machines.disk.support import pass_time, simulated
from ...waiting import eventually_async
from .support import outcomes, used_from

pytestmark = pytest.mark.slow


def hold_version_1(patch):
    patch.setattr(ProgramGate, "_objections", lambda self: {"n9": "is not connected"})


@simulated
async def test_appends_go_on_if_a_member_is_away_before_the_log_has_admitted_the_new_kinds(monkeypatch):
    monkeypatch.setattr(Features, "lacking", lambda self, admitted: frozenset({"<'write'>"}))
    with monkeypatch.context() as patch:
        hold_version_1(patch)
        async with used_from("client") as (_, log):
            await log.append(b"old")
            patch.undo()
            assert await log.append(b"new", stream="s", timeout_s=5) == 2


@simulated
async def test_a_log_keeps_its_records_keys_ids_and_cursors_through_the_upgrade_and_a_failover(monkeypatch):
    monkeypatch.setattr(ids, "CONVERTED_AT_ONCE", 10)
    with monkeypatch.context() as patch:
        hold_version_1(patch)
        async with used_from("client") as (cluster, log):

            async def repeat():
                return await asyncio.gather(*(log.append(b"%d" % n, id=f"old-{n}") for n in range(500)))

            async def old_ids():
                query = "SELECT count(*) FROM ids"
                return [await node.read(lambda db: db.execute(query).fetchone()[0]) for node in cluster.nodes.values()]

            offsets = await repeat()
            await log.save_cursor("billing", 7)
            assert await outcomes(log.append(b"a", stream="s", timeout_s=2)) == [Busy]
            assert await log.append(b"b") == 501
            assert (await log.read(stream="s"), await log.confirm_cursor("billing")) == ([], 7)
            await pass_time(5)
            records, status = await log.read(), cluster.nodes[await cluster.leader()].status
            assert status.machine_version == 1

            patch.undo()
            assert await log.append(b"a", stream="s", expected=0) == 502
            while (left := await old_ids())[0] == 501:
                await pass_time(0.01)
            await cluster.restart(await cluster.leader(), hand_over=False)
            assert 0 < min(left) < 501
            assert await repeat() == offsets

            async def is_converted():
                return await old_ids() == [0, 0, 0]

            await eventually_async(is_converted)
            assert await repeat() == offsets
            others = log.append(b"other", id="old-1"), log.append(b"2", id="old-2", stream="s")
            assert await outcomes(*others) == [OperationIdReused] * 2
            assert (await log.read(end=501), (await anext(log.follow(cursor="billing"))).offset) == (records, 8)
