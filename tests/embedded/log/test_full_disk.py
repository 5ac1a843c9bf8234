"""Appends are refused while the disk still has room for a truncation. The disks are fakes that count the real file."""

import pytest

from fencepost import LogFull
from fencepost.cli.commands.health import log_notes

from ...machines.disk.support import pass_time, simulated
from .small_disks import MIB, pages_of, small_disks  # noqa: F401 - a fixture
from .support import both, outcomes, used_from
from .targets import Target, delivering_to, findings_in

pytestmark = pytest.mark.slow


@both
@simulated
async def test_a_full_log_refuses_appends_serves_the_rest_and_goes_on_after_a_truncation(place, disks):
    disks |= dict.fromkeys(["n1", "n2", "n3"], 32 * MIB)
    async with used_from(place) as (cluster, log):
        while LogFull not in (ended := await outcomes(*(log.append(bytes(200_000)) for _ in range(10)))):
            assert all(isinstance(each, int) for each in ended)
        with pytest.raises(LogFull, match="nearly full on n") as error:
            await log.append(b"x")
        assert "truncate" in error.value.next_step
        last = (await log.info()).last
        assert 4 * MIB < last * 200_000 < 8 * MIB
        await cluster.restart(await cluster.leader())
        assert (await log.save_cursor("c", last), len(await log.read(last))) == (last, 1)
        await log.truncate(before=last)
        await pass_time(2)
        assert await log.append(bytes(1_000_000)) == last + 1
        assert pages_of(cluster.folder / "n1.state") < 2 * MIB


@simulated
async def test_one_full_follower_stops_no_appends_but_a_majority_does(disks):
    async with used_from("client") as (cluster, log):
        first, second = sorted({*cluster.names} - {await cluster.leader()})
        for change, wanted in (({first: MIB}, 1), ({second: MIB}, LogFull), ({first: 1000 * MIB}, 2)):
            disks |= change
            await pass_time(2)
            assert await outcomes(log.append(b"x")) == [wanted]


@simulated
async def test_the_file_shrinks_only_once_a_truncation_has_ended():
    async with used_from("node", 1) as (cluster, log):
        for _ in range(20):
            await log.append(bytes(1_000_000))
        for before in range(2, 21):
            await log.truncate(before=before)
            await pass_time(0.5)
        assert pages_of(cluster.folder / "n1.state") > 19 * MIB
        await pass_time(3)
        assert pages_of(cluster.folder / "n1.state") < 2 * MIB


@simulated
async def test_a_disk_that_fills_behind_a_delivery_refuses_appends_and_the_finding_names_the_delivery(disks):
    disks["n1"] = 32 * MIB
    target = Target(kind=bytes)
    async with delivering_to(target, 1, bytes, max_bytes=MIB) as cluster, cluster.client() as client:
        await client.pause("target")
        while await outcomes(client.log().append(bytes(200_000))) != [LogFull]:
            await pass_time(0.1)
        last = (await client.log().info()).last
        assert "until delivery 'target' has passed" in (await findings_in(cluster))["log", "test", "full"].message
        assert "it is full" in next(log_notes.lines((await client.status()).log))
        await client.resume("target")
        await pass_time(10)
        assert "full" not in next(log_notes.lines((await client.status()).log))
        assert (target.offsets, await findings_in(cluster)) == ([*range(1, last + 1)], {})
        assert await client.log().append(b"x") == last + 1
