"""The typed methods of both clients, against real nodes."""

import asyncio
import pickle
import uuid
from datetime import UTC, datetime, timedelta, timezone

import pytest

import fencepost
from fencepost import Client, Command, CommandInvalid, CommandState, SyncClient, Wait
from fencepost.api.commands import Decision
from fencepost.api.handlers import queries
from fencepost.api.resources import ClaimResource
from fencepost.api.status import GetStatus

from ..cli.nodes import Cluster

pytestmark = pytest.mark.slow

MINUTE = timedelta(minutes=1)


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("nodes"), handlers=True, spare=("n2",)) as cluster:
        cluster.add("succeeded", "a-list")
        cluster.add("dead", "b-list", "c-list")
        cluster.add("dead", "d-list", payload={"error": "Card EXPIRED"})
        yield cluster


@pytest.fixture
def cluster(running):
    running.begin_test()
    return running


@pytest.fixture
def suffix():
    """Makes ids unique, because a test runs once on each event loop, against the same cluster."""
    return uuid.uuid4().hex


@pytest.fixture
async def client(cluster):
    async with Client([cluster.endpoints], timeout_s=MINUTE, connect_timeout_s=MINUTE) as client:
        yield client


async def test_an_answer_has_a_typed_state_and_a_decoded_value(client, suffix):
    answer = await client.submit(
        Command(f"typed-{suffix}", "ledger", "credit", payload={"cents": 250}), timeout_s=MINUTE
    )
    command = await client.get(f"typed-{suffix}")
    assert answer.state is command.state is CommandState.SUCCEEDED
    assert answer.value == command.value == {"rows": 1}
    assert [step.state for step in command.history] == ["committed", "dispatched", "succeeded"]
    assert pickle.loads(pickle.dumps(answer)) == answer
    accepted = await client.submit(Command(f"early-{suffix}", "ledger", "credit"), wait=Wait.ACCEPTED)
    assert (accepted.state, accepted.value) == ("accepted", None)


async def test_wait_takes_the_words_of_the_command_line_and_booleans(client, suffix):
    async def state(wait):
        command = Command(f"{wait}-{suffix}", "ledger", "credit", payload={"cents": 1})
        return (await client.submit(command, wait=wait)).state

    found = [await state(wait) for wait in ("done", "DONE", True, "committed", False, "accepted")]
    assert found == ["succeeded"] * 3 + ["committed"] * 2 + ["accepted"]
    for wrong in ("finished", 3, None):
        with pytest.raises(CommandInvalid, match='wait is "accepted", "committed" or "done"'):
            await state(wrong)
        with pytest.raises(fencepost.NotFound):
            await client.get(f"{wrong}-{suffix}")


@pytest.mark.parametrize("payload", [{"cents": 1}, [1], b'{"cents":1}', '{"cents": 1}', 7, None])
def test_a_payload_in_place_of_the_lane_is_explained(payload):
    with pytest.raises(CommandInvalid, match="fourth argument of Command is the name of its lane") as refusal:
        Command("a", "ledger", "credit", payload)
    assert "payload=" in refusal.value.next_step
    assert Command("a", "ledger", "credit", '{"tenant": 1}', {"cents": 1}).lane == '{"tenant": 1}'


async def test_get_waits_until_the_command_ends(cluster, client, suffix):
    cluster.add("dispatched", f"waited-{suffix}")
    assert (await client.get(f"waited-{suffix}")).state is CommandState.DISPATCHED
    for wait in (True, "done"):
        with pytest.raises(fencepost.OutcomeUnknown, match="last seen as dispatched"):
            await client.get(f"waited-{suffix}", wait=wait, timeout_s=1)
    cluster.begin_test()
    waiting = asyncio.create_task(client.get(f"waited-{suffix}", wait=Wait.DONE))
    await asyncio.to_thread(cluster.until, lambda: len(cluster.tap.sent("command.get")) > 1, "it has asked again")
    cluster.held.clear()
    assert (await waiting).state is CommandState.SUCCEEDED
    with pytest.raises(fencepost.NotFound):
        await client.get("never", wait=True)


async def test_commands_are_filtered_across_pages(cluster, client, monkeypatch):
    monkeypatch.setattr(queries, "LIST_SCAN_MAX", 1)

    async def ids(**filters):
        found = "".join([each.id[0] async for each in client.commands(search="-list", **filters)])
        assert found == "".join(each.id[0] for each in cluster.client.commands(search="-list", **filters))
        return found

    assert await ids(state="dead", resource="bank") == "bcd"
    assert await ids(state=[CommandState.SUCCEEDED, "failed"]) == "a"
    assert await ids(newest_first=True, limit=3) == "dcb"
    assert await ids(error="card expired") == "d"
    assert (await ids(prefix="c-"), await ids(prefix="list")) == ("c", "")
    assert await ids(since=timedelta(days=1), until=datetime(2099, 1, 1, tzinfo=UTC)) == "abcd"
    assert await ids(until=timedelta(days=1)) == await ids(limit=0) == await ids(resource="mail") == ""
    with pytest.raises(CommandInvalid, match="daed"):
        client.commands(state="daed")


async def test_a_decision_is_a_dict_with_the_declared_keys(cluster, client, suffix):
    cluster.add("dead", f"unwanted-{suffix}")
    decision = await client.discard(f"unwanted-{suffix}")
    assert type(decision) is dict
    assert (decision["did"], decision["state"]) == ("discarded", "failed")
    assert tuple(decision) == tuple(fencepost.CommandDecision.__annotations__) == Decision.__struct_fields__


async def test_a_command_takes_datetimes_and_timedeltas(client, suffix):
    noon = datetime(2099, 1, 1, 12, 0, 0, 1, tzinfo=timezone(timedelta(hours=2)))
    command = Command(f"later-{suffix}", "ledger", "credit", not_before=timedelta(days=1), deadline=noon)
    assert pickle.loads(pickle.dumps(command)) == command
    await client.submit(command, wait=Wait.COMMITTED)
    found = await client.get(f"later-{suffix}")
    assert found.deadline_ns == 4_070_944_800_000_001_000
    assert round((found.not_before_ns - found.submitted_ns) / 3600e9) == 24
    for wrong in ({"deadline": noon.replace(tzinfo=None)}, {"deadline": noon, "deadline_ns": 1}, {"not_before": 5}):
        with pytest.raises(CommandInvalid):
            Command("wrong", "ledger", "credit", **wrong)
    async with client.lead("jobs", ttl_s=MINUTE, margin_s=MINUTE / 4, timeout_s=MINUTE):
        assert (await client.call("scope.get", {"scope": "jobs"}))["ttl_s"] == 60


def test_unreadable_reply_is_an_error_and_a_write_then_has_an_unknown_outcome(cluster):
    cluster.tap.rewrite = {"status": lambda body: body | {"pid": "?"}, "resource.claim": lambda body: {}}
    (error,) = cluster.client.ask_all(GetStatus()).values()
    assert "$.pid" in error.message
    with pytest.raises(fencepost.FencepostError) as raised:
        cluster.client.ask(ClaimResource("ledger"))
    assert raised.value.outcome is fencepost.Outcome.UNKNOWN


def test_members_are_added_promoted_and_removed(cluster):
    client = cluster.client
    cluster.start("n2")
    assert client.add_member("n2", cluster.peers["n2"], learner=True).learners == ["n2"]
    assert [(each.node, each.part) for each in client.members()] == [("n1", "voter"), ("n2", "learner")]
    assert client.promote_member("n2").voters == ["n1", "n2"]
    assert (client.status().node_id, client.status(endpoint=cluster.addresses["n2"]).node_id) == ("n1", "n2")
    assert client.remove_member("n2").retired == ["n2"]
    with pytest.raises(fencepost.ChangeRefused):
        client.remove_member("n2")


def test_without_arguments_a_client_uses_the_settings_of_the_command_line(cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "fencepost.toml").write_text(f'[client]\nendpoints = ["{cluster.endpoints}"]\n')
    with SyncClient() as client:
        assert client.status().leader == "n1"
    monkeypatch.setenv("FENCEPOST_CLUSTER_ID", "another")
    with SyncClient() as client, pytest.raises(fencepost.ClusterMismatch):
        client.status()
    with SyncClient([cluster.endpoints]) as client:
        assert client.status().leader == "n1"
    monkeypatch.delenv("FENCEPOST_CLUSTER_ID")
    monkeypatch.setenv("FENCEPOST_ACCESS_TOKEN", "fpt_nobody_" + "0" * 64)
    with SyncClient() as client, pytest.raises(fencepost.Unauthenticated):
        client.status()
