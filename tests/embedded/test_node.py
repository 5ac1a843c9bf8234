"""Embedded nodes in this process: proposals, reads, subscriptions, failures and closing."""

import asyncio
import json
import socket
from collections.abc import Iterable
from contextlib import AsyncExitStack, aclosing
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from fencepost import (
    CommandInvalid,
    ConfigurationError,
    FencepostError,
    Leadership,
    Node,
    NoLeader,
    NotFound,
    OperationIdExpired,
    OperationIdReused,
    OutcomeUnknown,
    ProposalRetention,
    ResultLost,
)
from fencepost.embedded.settings import configuration_of
from fencepost.machines.applying.dedupe import Ids, Remembered
from fencepost.raft.core.entry import EntryKind
from fencepost.server.config.settings import OutboxConfiguration
from tests.waiting import eventually_async

from ..floor import at_level
from .support import Add, Counters, calm, counting

pytestmark = pytest.mark.slow

THREE = ("n1", "n2", "n3")


async def test_id_is_applied_once_across_failover_restart_and_snapshot(tmp_path: Path) -> None:
    async with calm(tmp_path, 3, snapshot_entries=20, retained_entries=5) as cluster:
        leader, follower = await cluster.leader(), await cluster.follower()
        first = await cluster.nodes[leader].propose(Add("a", 5), id="x")
        assert (first.result, first.replayed) == (5, False)
        other = await cluster.nodes[follower].propose(Add("a", 5), id="x")
        assert (other.result, other.index, other.term, other.replayed) == (5, first.index, first.term, True)
        with pytest.raises(OperationIdReused, match=f"at index {first.index}"):
            await cluster.nodes[follower].propose(Add("a", 6), id="x")

        # The leader stops without handing over.
        await cluster.stop(leader, hand_over=False)
        after = await cluster.nodes[follower].propose(Add("a", 5), id="x")
        assert (after.result, after.index, after.replayed) == (5, first.index, True)

        # The old leader catches up from a snapshot, which includes the ids, and then leads again.
        missed = await cluster.nodes[follower].propose(Add("a", 7), id="y")
        for _ in range(60):
            await cluster.nodes[follower].propose(Add("b", 1))
        logs = [each._started.server.raft.log for each in cluster.nodes.values()]
        await eventually_async(lambda: all(log.first_index > missed.index for log in logs), what="compacted logs")
        await cluster.start(leader)
        node, machine = cluster.nodes[leader], cluster.machines[leader]
        assert await node.read(lambda: machine.values) == {"a": 12, "b": 60}
        assert missed.index not in machine.applied
        await cluster.transfer_leadership(leader)
        late = await node.propose(Add("a", 7), id="y")
        assert (late.result, late.index, late.replayed) == (12, missed.index, True)

        # All nodes restart from their disks.
        await cluster.restart()
        with pytest.raises(OperationIdReused):
            await cluster.nodes["n1"].propose(Add("c", 1), id="x")
        assert (await cluster.nodes["n2"].propose(Add("a", 5), id="x")).replayed
        assert await cluster.nodes["n3"].read(lambda: cluster.machines["n3"].values["a"]) == 12


class Plain:
    """A state machine without type annotations."""

    def __init__(self) -> None:
        self.commands: list[Any] = []

    def apply(self, index, term, command):
        self.commands.append(command)
        return {"count": len(self.commands)}

    def snapshot(self) -> Iterable[bytes]:
        return []

    def restore(self, chunks: Iterable[bytes]) -> None: ...


class Json:
    """A custom codec."""

    def encode(self, value: Any) -> bytes:
        return json.dumps(value).encode()

    def decode(self, data: bytes) -> Any:
        return json.loads(data)


async def test_a_node_works_with_custom_codecs_and_lease_reads(tmp_path: Path) -> None:
    settings = counting(tmp_path).settings_of("n1")
    plain = Plain()
    async with Node(settings, plain, commands=Json(), results=Json(), lease_reads=True) as node:
        answer = await node.propose({"tuple": (1, 2)}, id="x")
        assert answer.result == {"count": 1}
        assert plain.commands == [{"tuple": [1, 2]}], "as it came out of the codec"
        with pytest.raises(CommandInvalid, match="not JSON serializable"):
            await node.propose(object())
        async with aclosing(node.entries()) as entries:
            assert (await anext(entries)).command == {"tuple": [1, 2]}
        assert await node.read(lambda: 1, consistency="lease") == 1
        assert node._started.server.loop.raft.options.lease_reads


@pytest.mark.parametrize(("level", "error"), [(8, OperationIdExpired), (9, ResultLost)])
async def test_old_uuid7_is_not_applied_again(tmp_path: Path, level: int, error: type[Exception]) -> None:
    async with AsyncExitStack() as stack:
        stack.enter_context(at_level(level))
        retention = ProposalRetention(ids=1, seconds=2**62)
        cluster = await stack.enter_async_context(counting(tmp_path, retention=retention))
        node = cluster.nodes[await cluster.leader()]
        old = "0190a000-0000-7000-8000-000000000001"
        await node.propose(Add("a", 1), id=old)
        await node.propose(Add("a", 1), id="other")
        with pytest.raises(error):
            await node.propose(Add("a", 1), id=old)
        assert cluster.machines["n1"].values == {"a": 2}
        await node.propose(Add("a", 1), id="last")
        async with aclosing(node.entries()) as entries:
            assert [(await anext(entries)).operation_id for _ in range(3)] == [old, "other", "last"]


async def test_invalid_command_is_not_sent(tmp_path: Path) -> None:
    async with counting(tmp_path) as cluster:
        node = cluster.nodes[await cluster.leader()]
        before = (await node.propose(Add("a", 1))).index
        for wrong in ({"name": "a"}, Add("a", "one"), None):
            with pytest.raises(CommandInvalid, match="does not fit"):
                await node.propose(wrong)
        with pytest.raises(CommandInvalid, match="limit"):
            await node.propose(Add("a" * (1 << 20), 1))
        with pytest.raises(CommandInvalid, match="operation id is empty"):
            await node.propose(Add("a", 1), id="")
        await node.read(int)  # Whatever was sent has reached the log by now.
        assert node._started.server.raft.log.last_index == before


async def test_linearizable_reads_need_a_quorum_and_stale_reads_do_not(tmp_path: Path) -> None:
    async with calm(tmp_path, 3) as cluster:
        assert await cluster.nodes["n1"].read(lambda: 7) == 7, "a read waits for the first election"
        leader, follower = await cluster.leader(), await cluster.follower()
        for number in range(20):
            await cluster.nodes[leader].propose(Add("a", 1))
            # A linearizable read on any node sees the write at once.
            for name in THREE:
                value = partial(cluster.machines[name].values.get, "a")
                assert await cluster.nodes[name].read(value) == number + 1
        assert await cluster.nodes[leader].read(lambda: 1, consistency="lease") == 1

        def wrong() -> int:
            raise KeyError("no such name")

        with pytest.raises(KeyError):
            await cluster.nodes[follower].read(wrong)
        with pytest.raises(ConfigurationError, match="fresh"):
            await cluster.nodes[follower].read(lambda: 1, consistency="fresh")

        # A follower that has caught up with its leader can say how stale its state is at most.
        await eventually_async(
            lambda: cluster.nodes[follower].status.age_s is not None, within_s=20, what="how old the state may be"
        )

        # Without a quorum, linearizable reads fail. Only an explicitly stale read succeeds.
        await cluster.stop(*[name for name in THREE if name != follower], hand_over=False)
        with pytest.raises(NoLeader, match="no quorum"):
            await cluster.nodes[follower].read(lambda: 1, timeout_s=0.3)
        stale = cluster.nodes[follower].read(lambda: cluster.machines[follower].values["a"], consistency="stale")
        assert await stale == 20
        await eventually_async(
            lambda: not cluster.nodes[follower].status.leader, within_s=20, what="the loss of the leader"
        )
        assert cluster.nodes[follower].status.age_s is None, "it follows nobody, and nobody knows"
        with pytest.raises((NoLeader, OutcomeUnknown)):
            await cluster.nodes[follower].propose(Add("a", 1), timeout_s=0.5)


async def test_the_entries_iterator_yields_stored_and_new_entries(tmp_path: Path) -> None:
    async with calm(tmp_path, 3) as cluster:
        leader, follower = await cluster.leader(), await cluster.follower()
        for number in range(3):
            await cluster.nodes[leader].propose(Add("a", number), id=f"id-{number}")
        seen: list[tuple[str, Add]] = []
        async with aclosing(cluster.nodes[follower].entries()) as entries:
            async for entry in entries:
                assert cluster.machines[follower].applied[len(seen)] == entry.index
                seen.append((entry.operation_id, entry.command))
                if len(seen) == 3:
                    await cluster.nodes[leader].propose(Add("b", 1))
                if len(seen) == 4:
                    break
        assert seen == [("id-0", Add("a", 0)), ("id-1", Add("a", 1)), ("id-2", Add("a", 2)), ("", Add("b", 1))]
        last = cluster.machines[follower].applied[-1]
        async with aclosing(cluster.nodes[follower].entries(last)) as entries:
            assert (await anext(entries)).command == Add("b", 1)


async def test_the_entries_iterator_raises_for_compacted_entries(tmp_path: Path) -> None:
    async with counting(tmp_path, snapshot_entries=10, retained_entries=0, segment_bytes=1 << 16) as cluster:
        node = cluster.nodes[await cluster.leader()]
        for _ in range(3):
            await node.propose(Add("x" * 60_000, 1))
        for _ in range(20):
            await node.propose(Add("a", 1))

        async def refused() -> NotFound | None:
            async with aclosing(node.entries(1)) as entries:
                try:
                    await anext(entries)
                except NotFound as error:
                    return error
            return None

        error = await eventually_async(refused, within_s=20, what="the log given up")
        assert "were compacted" in error.message


def has_applied_own_term(node: Node[Add, int]) -> bool:
    """Whether the node has applied an entry of its own term, and therefore all earlier committed entries."""
    loop = node._started.server.loop
    return loop.applier.last_applied >= loop.term_start_index() > 0


async def test_new_leader_is_reported_after_applying_its_log(tmp_path: Path) -> None:
    async with counting(tmp_path) as cluster:
        assert (await cluster.nodes["n1"].wait_for_leader()).leads
        assert has_applied_own_term(cluster.nodes["n1"])


async def test_leadership_is_reported_only_after_an_entry_of_the_new_term_is_applied(tmp_path: Path) -> None:
    async with calm(tmp_path, 3) as cluster:
        leader, follower = await cluster.leader(), await cluster.follower()
        led = await cluster.nodes[leader].wait_for_leader()
        assert led.leads
        assert has_applied_own_term(cluster.nodes[leader])
        assert led.holds()
        assert led.token is not None
        assert (led.token.incarnation, led.token.term) == (1, led.term)
        heard: list[Leadership] = []

        async def follow() -> None:
            async for leadership in cluster.nodes[follower].leadership():
                heard.append(leadership)
                assert not leadership.leads or has_applied_own_term(cluster.nodes[follower])

        following = asyncio.create_task(follow())
        await cluster.transfer_leadership(follower)
        new = await eventually_async(
            lambda: next((each for each in heard if each.leads), None), within_s=20, what="its own leadership told"
        )
        assert new.term > led.term
        assert new.leader == follower
        assert not led.holds(), "a leadership that has ended never holds again"
        await cluster.stop(follower)
        await following  # The iterator ends when the node stops.
        assert not new.holds()
        assert not heard[-1].leads


async def test_apply_error_stops_node_and_fails_all_calls(tmp_path: Path) -> None:
    cluster = counting(tmp_path)
    await cluster.start()
    node = cluster.nodes[await cluster.leader()]
    stopped = asyncio.create_task(node.stopped())
    with pytest.raises(OutcomeUnknown):
        async with asyncio.timeout(20):  # The proposal must fail at once, not after its own timeout.
            await node.propose(Add("poison", 1), id="p", timeout_s=600)
    with pytest.raises(FencepostError, match="cannot take it") as told:
        await stopped
    assert isinstance(told.value.__cause__, RuntimeError)
    assert node.status.role == "stopped"
    for asked in (node.propose(Add("a", 1)), node.read(lambda: 1, consistency="stale")):
        with pytest.raises(FencepostError, match="cannot take it"):
            await asked
    with pytest.raises(FencepostError, match="cannot take it"):
        async for _ in node.leadership():
            pass
    with pytest.raises(FencepostError, match="cannot take it"):
        async for _ in node.entries():
            pass
    with pytest.raises(FencepostError, match="cannot take it"):
        await node.__aexit__(None, None, None)

    class Fixed(Counters):
        def apply(self, index: int, term: int, command: Add) -> int:
            return 0

    # The entry that crashed ``apply`` is still in the log. A corrected state machine applies it and continues.
    async with Node(cluster.settings_of("n1"), Fixed()) as node:
        assert (await node.propose(Add("poison", 1), id="p")).replayed


# -- cancellation and closing -----------------------------------------------------------------------


async def test_cancelled_proposals_leak_nothing(tmp_path: Path) -> None:
    async with calm(tmp_path, 3) as cluster:
        for name in (await cluster.leader(), await cluster.follower()):
            node = cluster.nodes[name]
            tasks = [asyncio.create_task(node.propose(Add("a", 1), id=f"{name}-{number}")) for number in range(20)]
            await asyncio.sleep(0)
            for task in tasks[::2]:
                task.cancel()
            answers = await asyncio.gather(*tasks, return_exceptions=True)
            assert all(isinstance(each, asyncio.CancelledError) for each in answers[::2])
            # Cancelling does not undo a proposal. Repeating it with the same id returns its outcome.
            for number in range(20):
                await node.propose(Add("a", 1), id=f"{name}-{number}")
            reading = asyncio.create_task(node.read(lambda: 1))
            await asyncio.sleep(0)
            reading.cancel()
            with pytest.raises(asyncio.CancelledError):
                await reading
        leader = await cluster.leader()
        assert await cluster.nodes[leader].read(lambda: cluster.machines[leader].values) == {"a": 40}


@pytest.mark.parametrize("hand_over", [True, pytest.param(False, marks=pytest.mark.endure)])
async def test_close_fails_pending_calls_with_correct_outcome(tmp_path: Path, hand_over: bool) -> None:
    async with calm(tmp_path, 3) as cluster:
        leader = await cluster.leader()
        node = cluster.nodes[leader]
        tasks = [asyncio.create_task(node.propose(Add("a", 1), id=f"{number}")) for number in range(200)]
        reads = [asyncio.create_task(node.read(lambda: 1)) for _ in range(5)]
        await asyncio.sleep(0)
        await cluster.stop(leader, hand_over=hand_over)
        answers = await asyncio.gather(*tasks, return_exceptions=True)
        ends = await asyncio.gather(*reads, return_exceptions=True)
        for answer in (*answers, *ends):
            assert not isinstance(answer, BaseException) or isinstance(answer, FencepostError), repr(answer)
        with pytest.raises(FencepostError, match="closed"):
            await node.propose(Add("a", 1))
        await node.close()  # Closing twice is harmless.

        survivor = await cluster.leader()
        applied = set(await cluster.nodes[survivor].read(lambda: list(cluster.machines[survivor].applied)))
        for number, answer in enumerate(answers):
            again = await cluster.nodes[survivor].propose(Add("a", 1), id=f"{number}")
            if not isinstance(answer, BaseException):
                assert (again.index, again.replayed) == (answer.index, True)
            elif answer.outcome != "unknown":
                assert again.index not in applied, "it was said to be certainly not applied"
        assert await cluster.nodes[survivor].read(lambda: cluster.machines[survivor].values) == {"a": 200}


async def test_uncommitted_proposal_is_unknown_after_close(tmp_path: Path) -> None:
    async with calm(tmp_path, 3) as cluster:
        leader = await cluster.leader()
        node = cluster.nodes[leader]
        await node.propose(Add("a", 1))
        raft = node._started.server.loop.raft
        # Turn off the quorum check, so that this node still leads after the others have closed.
        raft.options = replace(raft.options, check_quorum=False)
        await cluster.stop(*[name for name in THREE if name != leader], hand_over=False)
        log = raft.log
        before = log.last_index
        tasks = [asyncio.create_task(node.propose(Add("a", 1))) for _ in range(5)]

        def appended() -> int:
            """The leader may also append an entry of its own, such as the record of the members' instances."""
            return sum(entry.kind == EntryKind.EMBEDDED for entry in log.slice(before + 1, log.last_index))

        await eventually_async(lambda: appended() == 5, within_s=20, what="five entries that nobody can commit")
        await cluster.stop(leader, hand_over=False)
        answers = await asyncio.gather(*tasks, return_exceptions=True)
        assert [type(answer) for answer in answers] == [OutcomeUnknown] * 5


async def test_exception_inside_async_with_closes_the_node_and_propagates(tmp_path: Path) -> None:
    cluster = counting(tmp_path)
    settings = cluster.settings_of("n1")
    with pytest.raises(ZeroDivisionError):
        async with Node(settings, Counters()):
            raise ZeroDivisionError
    # The data directory was released.
    async with Node(settings, Counters()) as node:
        assert (await node.wait_for_leader()).leads


async def test_a_node_that_cannot_be_started_leaves_nothing_open(tmp_path: Path) -> None:
    settings = counting(tmp_path).settings_of("n1")
    host, _, port = settings.client.rpartition(":")
    with socket.create_server((host, int(port))), pytest.raises(ConfigurationError, match="cannot listen"):
        await Node(settings, Counters(), start_wait_s=0.01).__aenter__()
    async with Node(settings, Counters()) as node:
        assert (await node.propose(Add("a", 1))).result == 1


async def test_a_node_is_entered_once_and_needs_a_machine_for_proposals(tmp_path: Path) -> None:
    cluster = counting(tmp_path)
    settings = cluster.settings_of("n1")
    node = Node(settings)
    with pytest.raises(ConfigurationError, match="not started"):
        node.status  # noqa: B018 - the access is what is tested
    async with node:
        with pytest.raises(ConfigurationError, match="no state machine"):
            await node.propose("x")
        with pytest.raises(ConfigurationError, match="entered once"):
            await node.__aenter__()
        with pytest.raises(FencepostError, match="n1"):
            await Node(settings).__aenter__()


def test_outbox_retention_defaults_match_the_file(tmp_path: Path) -> None:
    settings = counting(tmp_path).settings_of("n1")
    outbox = configuration_of(settings).outbox
    assert outbox == OutboxConfiguration()
    assert (outbox.retention_ns, outbox.retention_count) == (30 * 86_400 * 1_000_000_000, 1_000_000)
    outbox = configuration_of(replace(settings, retention_s=0.5, retention_count=7)).outbox
    assert (outbox.retention_ns, outbox.retention_count) == (500_000_000, 7)


@pytest.mark.parametrize(
    ("retention", "kept"), [(ProposalRetention(), False), (ProposalRetention(seconds=2**62), True)]
)
def test_only_ids_without_an_age_limit_survive_a_jump_of_cluster_time(retention, kept):
    ids = Ids()
    for day in (1, 41):
        ids.remember(Remembered(f"day-{day}", b"", day, 1, day * 86_400 * 10**9, 0, b"", ""), retention)
    assert (ids.find("day-1") is not None) == kept
