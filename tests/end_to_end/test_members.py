"""Adding and removing members from the command line while clients write."""

import shutil
from collections.abc import Callable
from typing import Any

import pytest

from fencepost.base.errors import FencepostError, Outcome
from fencepost.client.api import Client
from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.outbox.state.codec import Command

from ..waiting import eventually_async
from .members_helpers import SMALL
from .support import LEDGER, Load, Ran, audit, credit, endless, endpoints, fencepost, status_of, steady, unfinished

pytestmark = [pytest.mark.slow, pytest.mark.servers]


async def command(cluster: LocalCluster, *words: str) -> Ran:
    return await fencepost(*words, "-o", "json", "--endpoints", endpoints(cluster))


async def submitted(client: Client, commands: list[Command]) -> list[str]:
    async with Load(client, commands, window=32) as load:
        await load.finished()
    assert load.errors == {}
    return list(load.answers)


def logged(cluster: LocalCluster, node: str, event: str) -> list[dict[str, Any]]:
    return [line for line in cluster.log_lines(node) if line.get("event") == event]


@pytest.mark.scenario("S02", "S20", "S28", "S57")
@pytest.mark.endure
async def test_members_are_added_and_removed_under_load(make_cluster: Callable[..., LocalCluster]) -> None:
    cluster = make_cluster(**steady(SMALL + LEDGER))
    cluster.start()
    first = await cluster.ready()
    async with cluster.client(timeout_s=60) as client:
        done = await submitted(client, [credit(f"early-{number}") for number in range(400)])
        await _all_compacted(cluster)

        # A node that never starts stays a learner and does not affect writes.
        ran = await command(cluster, "member", "add", "ghost", "127.0.0.1:9", "--timeout", "4s")
        assert (ran.code, ran.error()["code"]) == (4, "NOT_CAUGHT_UP")
        assert "last seen never" in ran.error()["message"]
        listed = await client.call("member.list", {}, leader=True)
        ghost = next(row for row in listed["members"] if row["node"] == "ghost")
        assert (ghost["part"], ghost["match_index"], ghost["last_contact_s"]) == ("learner", 0, None)
        done += await submitted(client, [credit(f"beside-a-ghost-{number}") for number in range(20)])
        ran = await command(cluster, "member", "remove", "ghost", "--yes")
        assert ran.code == 0, ran.stderr

        async with Load(client, endless("beside")) as load:
            # A running node becomes a voter. It needs a snapshot, because the log has been compacted.
            address = cluster.prepare("n4")
            cluster.start("n4")
            ran = await command(cluster, "member", "add", "n4", address)
            assert ran.code == 0, ran.stderr
            assert ran.document()["configuration"]["voters"] == ["n1", "n2", "n3", "n4"]
            await eventually_async(lambda: logged(cluster, "n4", "state restored"), what="the restore in n4's log")
            await load.answered(len(load.answers) + 20)

            # A node restarted with its old configuration file uses the cluster's current membership.
            leader = (await cluster.ready())["node_id"]
            follower = next(node for node in first["voters"] if node != leader)
            await cluster.all_ready()  # The addition may have been committed without this follower.
            await cluster.stop(follower)
            cluster.start(follower)
            await cluster.caught_up(int((await cluster.ready())["commit_index"]), follower)
            assert (await status_of(cluster, follower))["voters"] == ["n1", "n2", "n3", "n4"]
            (warning,) = await eventually_async(lambda: logged(cluster, follower, OTHER_PEERS), what="the warning")
            assert warning["cluster"] == sorted({"n1", "n2", "n3", "n4"} - {follower})

            # Removing the leader transfers leadership first.
            leader = (await cluster.ready())["node_id"]
            ran = await command(cluster, "member", "remove", leader, "--yes")
            assert ran.code == 0, ran.stderr
            left = ran.document()["configuration"]["voters"]
            assert left == sorted({"n1", "n2", "n3", "n4"} - {leader})
            await cluster.stop(leader)
            assert (await cluster.ready())["node_id"] in left
            await load.answered(len(load.answers) + 50)
        assert load.errors == {}
        done += load.answers
        # The removed node cannot rejoin, and does not disrupt the cluster when restarted.
        cluster.environment["FENCEPOST_RAFT_ELECTION_TIMEOUT"] = "500ms"
        cluster.start(leader)
        ran = await command(cluster, "member", "add", leader, cluster.peers[leader])
        assert (ran.code, ran.error()["code"]) == (6, "CHANGE_REFUSED")
        assert "ids cannot be reused" in ran.error()["message"]
        now = await cluster.ready(besides=[leader])
        done += await submitted(client, [credit("last")])
        assert (await cluster.ready(besides=[leader]))["term"] == now["term"]
    await cluster.caught_up(int((await cluster.ready(besides=[leader]))["commit_index"]), *left)
    await cluster.stop()
    found = audit(cluster, done, voters=left)
    assert found.problems == []


OTHER_PEERS = "peers_differ_from_membership"


async def _all_compacted(cluster: LocalCluster) -> None:
    async def look() -> bool:
        found = await cluster.statuses()
        return len(found) == len(cluster.nodes) and all(status["first_index"] > 1 for status in found.values())

    await eventually_async(look, within_s=20, what="a log that begins behind a snapshot, everywhere")


@pytest.mark.scenario("S21", "S56")
@pytest.mark.endure
async def test_a_wiped_node_is_refused_under_its_old_name_and_replaced_under_a_new_one(
    make_cluster: Callable[..., LocalCluster],
) -> None:
    cluster = make_cluster()
    cluster.start()
    first = await cluster.ready()
    leader = first["node_id"]
    wiped, other = (node for node in cluster.nodes if node != leader)
    async with cluster.client(timeout_s=60) as client:
        done = await submitted(client, [credit(f"early-{number}") for number in range(50)])
        await cluster.caught_up(int((await cluster.ready())["commit_index"]))
        cluster.kill(wiped)
        shutil.rmtree(cluster.data_path(wiped))
        cluster.start(wiped)
        await eventually_async(
            lambda: any("wiped or replaced" in line["reason"] for line in logged(cluster, wiped, "node_excluded")),
            within_s=20,
            what="the reason in the log of the wiped node",
        )
        assert (await cluster.ready())["term"] == first["term"]
        # The wiped node must not count toward a majority, because it may have lost entries that it acknowledged.
        cluster.kill(other)
        with pytest.raises(FencepostError) as error:
            await client.submit(credit("undecided"), timeout_s=3)
        assert error.value.outcome is not Outcome.REFUSED
        cluster.start(other)
        await cluster.ready()
        # Add a replacement, then remove the wiped node.
        address = cluster.prepare("n4")
        cluster.start("n4")
        for words in (("add", "n4", address), ("remove", wiped, "--yes")):
            ran = await command(cluster, "member", *words)
            assert ran.code == 0, ran.stderr
        voters = ran.document()["configuration"]["voters"]
        assert voters == sorted({leader, other, "n4"})
        await cluster.stop(wiped)
        done += await submitted(client, [credit("undecided"), credit("last")])
    await cluster.caught_up(int((await cluster.ready())["commit_index"]), *voters)
    await cluster.stop()
    found = audit(cluster, done, voters=voters)
    assert (found.problems, unfinished(found.machine)) == ([], [])
