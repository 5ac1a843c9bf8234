"""Faults of an application's state machine that show only later: failing snapshots, and versions that differ."""

import asyncio
import uuid
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from typing import Annotated, Any, NotRequired, TypedDict

import msgspec
import pytest
from structlog.testing import capture_logs

from fencepost import CommandInvalid, FencepostError, Node, NoLeader
from fencepost.api.proposals.codec import MsgpackCodec
from fencepost.api.proposals.envelope import Envelope, ProposalRetention, Status, encode_envelope
from fencepost.api.proposals.fields import Fields
from fencepost.cli.commands.health.status_notes import node_notes
from fencepost.machines.applying.applier import SAMPLE_EVERY_NS
from fencepost.machines.hosts.memory.state import EmbeddedMachine
from fencepost.machines.machine_codecs import codecs_of
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.raft.node.apply.backlog import PIECE_ENTRIES
from fencepost.testing import Cluster, simulate
from tests.waiting import eventually_async

from ..embedded.support import Add, Counters, counting

# -- snapshots --------------------------------------------------------------------------------------


class Raises(Counters):
    def snapshot(self):
        if self.values.get("bad"):
            raise TypeError("a set is not JSON")
        return super().snapshot()


class RaisesOnTheThread(Raises):
    def snapshot(self):
        return (1 / 0 for _ in "x") if self.values.get("bad") else super().snapshot()


class GivesText(Raises):
    def snapshot(self):
        return ["text"] if self.values.get("bad") else super().snapshot()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("machine", "cause"), [(Raises, "a set is not JSON"), (RaisesOnTheThread, "ZeroDivisionError"), (GivesText, "str")]
)
async def test_a_node_whose_snapshot_fails_goes_on_and_names_the_cause(tmp_path, machine, cause):
    async with Cluster(1, machine=machine, folder=tmp_path, snapshot_entries=5) as cluster:
        node = cluster.nodes["n1"]
        for name in ["bad", *"aaaaaa"]:
            await node.propose(Add(name, 1))
        error = await eventually_async(
            lambda: node.status.snapshot_error, within_s=20, what="the failure of a snapshot"
        )
        assert error.startswith(f"{machine.__name__}.snapshot()")
        assert error.endswith("Error")  # The text of the exception is only for the caller of the backup.
        async with cluster.client() as client:
            status = await client.status()
            assert [note for note in node_notes(status, status.findings) if error in note]
        with pytest.raises(FencepostError, match=cause) as caught:
            await node.backup(tmp_path / "backup")
        assert caught.value.code == "SNAPSHOT_FAILED"
        assert (await node.propose(Add("a", 1))).result == 7


def test_a_failed_snapshot_is_tried_again_after_a_pause():
    async def run():
        async with Cluster(1, machine=Raises, snapshot_entries=5) as cluster:
            node = cluster.nodes["n1"]
            for name in ["bad", *"aaaaaa"]:
                await node.propose(Add(name, 1))
            await node.propose(Add("bad", -1))
            errors = []
            for pause_s in (10, 60):
                await asyncio.sleep(pause_s)  # The time is virtual.
                await node.propose(Add("a", 1))
                await asyncio.sleep(1)
                errors.append(bool(node.status.snapshot_error))
            return errors

    assert simulate(run()) == [True, False]


def test_an_exception_in_restore_names_the_method():
    class Broken(Counters):
        def restore(self, chunks):
            raise KeyError("a")

    machine = EmbeddedMachine(Broken(), *codecs_of(Broken()))
    with pytest.raises(KeyError, match=r"in Broken\.restore\(\)"):
        machine.restore(machine.snapshot())


@pytest.mark.parametrize("generator", [True, False])
def test_a_snapshot_does_not_change_with_a_buffer_that_it_was_given(generator):
    class Bits:
        bits = bytearray(b"old")

        def apply(self, index, term, command): ...

        def snapshot(self):
            return [self.bits]

    class YieldsBits(Bits):
        def snapshot(self):
            yield self.bits

    bits = YieldsBits() if generator else Bits()
    chunks = EmbeddedMachine(bits, *codecs_of(bits)).snapshot()
    bits.bits[:] = b"new"
    assert list(chunks)[-1] == b"old"


def test_a_result_that_its_codec_encodes_as_text_leaves_the_snapshot_readable():
    class Text:
        encode, decode = str, int

    commands, _ = codecs_of(Counters())
    machine, restored = (EmbeddedMachine(Counters(), commands, Text()) for _ in range(2))
    data = encode_envelope(Envelope("id", ProposalRetention(), commands.encode(Add("a", 1))))
    machine.apply(Entry(index=1, term=1, kind=EntryKind.EMBEDDED, time_ns=0, data=data))
    restored.restore(machine.snapshot())
    assert restored.ids.find("id").status == Status.RESULT_LOST


# -- exceptions that asyncio treats specially -------------------------------------------------------


class Panic(BaseException):
    """Like the panic of an extension written in Rust, or gevent's timeout."""


@pytest.mark.slow
async def test_an_error_that_is_no_exception_stops_the_node_too(tmp_path):
    class Panics(Counters):
        def apply(self, index: int, term: int, command: Add) -> int:
            super().apply(index, term, command)
            raise Panic

    reported = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: reported.append(type(context["exception"])))
    node = await Node(counting(tmp_path).settings_of("n1"), Panics()).__aenter__()
    proposing = asyncio.gather(node.propose(Add("a", 1)), return_exceptions=True)
    try:
        with pytest.raises(FencepostError, match="the node has failed: Panic"):
            await asyncio.wait_for(node.stopped(), 10)
    finally:
        await node.close()
        await proposing
    assert reported == [Panic]


@pytest.mark.parametrize("consistency", ["linearizable", "stale"])
@pytest.mark.parametrize(
    ("raised", "seen"),
    [(StopIteration, RuntimeError), (asyncio.CancelledError, asyncio.CancelledError), (Panic, Panic)],
)
def test_any_exception_of_a_query_fails_only_that_read(raised, seen, consistency):
    def query():
        raise raised

    async def run():
        async with Cluster(1, machine=Counters) as cluster:
            node = cluster.nodes["n1"]
            with pytest.raises(seen):
                await node.read(query, consistency=consistency)
            return (await node.propose(Add("a", 1))).result

    assert simulate(run()) == 1


@pytest.mark.slow
@pytest.mark.parametrize("replaying", [False, True])
def test_a_command_that_a_signal_handler_interrupts_is_not_applied_again(tmp_path, replaying):
    """``sys.exit()`` in a signal handler raises wherever the loop is, and the program's cleanup then runs it again."""

    class Interrupted(Counters):
        def apply(self, index: int, term: int, command: Add) -> int:
            result = super().apply(index, term, command)
            if command.name == "last" and result == 1:
                raise SystemExit
            return result

    settings, machine = counting(tmp_path).settings_of("n1"), Interrupted()

    async def fill():
        async with Node(settings, Counters()) as node:
            await asyncio.gather(*(node.propose(Add("a", 1)) for _ in range(PIECE_ENTRIES)))
            await node.propose(Add("last", 1))

    async def serve():
        async with Node(settings, machine) as node:
            try:
                await (node.stopped() if replaying else node.propose(Add("last", 1)))
            finally:
                with pytest.raises(FencepostError, match="the node has failed: SystemExit"):
                    await node.propose(Add("a", 1), timeout_s=5)

    if replaying:
        asyncio.run(fill())
    with asyncio.Runner() as runner:
        serving = runner.get_loop().create_task(serve())
        with pytest.raises(SystemExit):
            runner.get_loop().run_until_complete(serving)
        serving.cancel()
        with pytest.raises((asyncio.CancelledError, FencepostError)):
            runner.get_loop().run_until_complete(serving)
    assert machine.values["last"] == 1


# -- keys that are not strings ----------------------------------------------------------------------


@dataclass
class Books:
    at: datetime
    balances: dict[int, bytes]


@pytest.mark.parametrize(
    ("type_", "value"),
    [
        (dict[int, int], {4711: 5, 1: 2}),
        (dict[uuid.UUID, set[str]], {uuid.UUID(int=2): {"b", "a"}, uuid.UUID(int=1): set()}),
        (dict[tuple[int, str], int], {(2, "a"): 1, (1, "b"): 2}),
        (dict[date, Books], {date(2020, 1, day): Books(datetime(2020, 1, 1, tzinfo=UTC), {2: b"x"}) for day in (2, 1)}),
    ],
)
def test_a_dict_may_have_other_keys_than_strings_and_its_order_does_not_count(type_, value):
    codec = MsgpackCodec(type_)
    assert codec.decode(codec.encode(value)) == value
    assert codec.encode(dict(reversed(value.items()))) == codec.encode(value)


async def test_a_result_keyed_by_number_reaches_the_caller(tmp_path):
    class Balances(Counters):
        def apply(self, index: int, term: int, command: int) -> dict[int, int]:
            return {4711: command}

    async with Node(counting(tmp_path).settings_of("n1"), Balances()) as node:
        assert (await node.propose(5)).result == {4711: 5}


# -- a command's new field --------------------------------------------------------------------------


@dataclass(frozen=True)
class AddWithFee(Add):
    fee: int = 1


class WithFees(Counters):
    def apply(self, index: int, term: int, command: AddWithFee) -> int:
        return super().apply(index, term, Add(command.name, command.by - command.fee + 1))


def dropped(logs):
    return [line["fields"] for line in logs if line["event"] == "command_fields_dropped"]


def test_every_leader_refuses_a_field_that_a_member_would_drop():
    async def run():
        machines = iter([Counters(), Counters(), WithFees()])
        async with Cluster(3, machine=lambda: next(machines)) as cluster:
            new = cluster.nodes["n3"]
            await cluster.transfer_leadership("n1")
            assert (await new.propose(AddWithFee("a", 100))).result == 100  # The field has its default.
            with pytest.raises(CommandInvalid, match="would drop these fields: fee"):
                await new.propose(AddWithFee("a", 100, fee=10))
            # Every node of the old version drops the same field, so this proposal is consistent.
            assert (await cluster.nodes["n2"].propose(AddWithFee("a", 1))).result == 101
            await cluster.transfer_leadership("n3")
            with pytest.raises(CommandInvalid, match="on n1, n2 does not know the field fee"):
                await new.propose(AddWithFee("a", 100, fee=10))
            assert (await new.propose(AddWithFee("a", 100))).result == 201

    simulate(run())


def test_a_node_that_was_rolled_back_warns_of_the_field_that_its_replay_drops():
    async def run():
        machines = iter([WithFees(), Counters()])
        async with Cluster(1, machine=lambda: next(machines)) as cluster:
            node = cluster.nodes["n1"]
            await asyncio.gather(node.propose(Add("a", 0)), node.propose(AddWithFee("a", 100, fee=10)))
            assert cluster.machines["n1"].values == {"a": 91}
            with capture_logs() as logs:
                await cluster.restart(hand_over=False)
                with pytest.raises(NoLeader, match="its replay differs"):
                    await cluster.nodes["n1"].read(lambda: None)
            return dropped(logs), cluster.machines["n1"].values

    assert simulate(run()) == ([["fee"]], {"a": 100})


def test_a_node_that_has_every_admitted_field_looks_for_dropped_ones_only_in_samples():
    async def run():
        async with Cluster(1, machine=Counters) as cluster:
            node = cluster.nodes["n1"]
            with capture_logs() as logs:
                await asyncio.gather(node.propose(Add("a", 1)), node.propose(AddWithFee("a", 1)))
                assert dropped(logs) == []
                await asyncio.sleep(SAMPLE_EVERY_NS / 1e9)
                await node.propose(AddWithFee("a", 1))
            return dropped(logs)

    assert simulate(run()) == [["fee"]]


def test_a_proposal_of_an_older_release_is_accepted_with_a_warning():
    machine = EmbeddedMachine(Counters(), *codecs_of(Counters()))
    data = encode_envelope(Envelope("", None, MsgpackCodec().encode(AddWithFee("a", 1))))
    assert machine.check_proposal(data) == data
    with capture_logs() as logs:
        machine.apply(Entry(1, 1, EntryKind.EMBEDDED, 0, data))
    assert dropped(logs) == [["fee"]]


class Item(msgspec.Struct, rename="camel", omit_defaults=True):
    unit_price: int = 0


class Buy(msgspec.Struct, tag=True):
    items: list[Annotated[Item, msgspec.Meta(title="item")]] = []
    then: Buy | None = None


class Sell(msgspec.Struct, tag=True):
    by_shop: dict[str, Item] = {}


class Row(msgspec.Struct, tag=True, array_like=True):
    first: int


class Note(TypedDict):
    text: NotRequired[str]


@pytest.mark.parametrize(
    ("type_", "sent", "unknown"),
    [
        (Item, {"unitPrice": 0}, set()),
        (Buy | Sell, {"type": "Buy", "items": [{"unitPrice": 1}, {"fee": 1}]}, {"items[].fee"}),
        (Buy | Sell, {"type": "Buy", "then": {"type": "Buy", "fee": 1}}, {"then.fee"}),
        (Buy | Sell, {"type": "Sell", "by_shop": {"x": {"fee": 1}}, "items": []}, {"by_shop[].fee", "items"}),
        (Row, ["Row", 1, 2], {"1"}),
        (tuple[int, Note], [1, {"text": "", "fee": 1}], {"[1].fee"}),
        (dict[str, Any], {"fee": {"cents": 1}}, set()),
    ],
)
def test_unknown_fields_are_found_at_any_depth(type_, sent, unknown):
    assert Fields(type_).unknown(msgspec.msgpack.encode(sent)) == unknown


def test_a_field_is_dispensable_only_if_it_has_its_default_everywhere():
    @dataclass
    class Line:
        cents: int
        taxed: bool = True
        tags: list[str] = field(default_factory=list)

    fields = Fields(list[Line])
    assert fields.dispensable(msgspec.msgpack.encode([Line(0), Line(0)])) == ["[].tags", "[].taxed"]
    assert fields.dispensable(msgspec.msgpack.encode([Line(0), Line(0, taxed=False)])) == ["[].tags"]
