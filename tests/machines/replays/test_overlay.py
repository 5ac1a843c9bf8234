"""After a planned stop, a release changes nothing that has happened, and a careless program loses nothing."""

import asyncio
import json
import pickle
import sqlite3
import sys
from contextlib import aclosing
from itertools import repeat

import pytest
from structlog.testing import capture_logs

from fencepost import FencepostError, Outbox, ProposalAbandoned, ProposalRetention, ResultLost, enqueue_cancel
from fencepost.api.proposals.codec import MsgpackCodec
from fencepost.api.proposals.envelope import Envelope, encode_envelope
from fencepost.machines.hosts.memory.overlay import Overlay, Stop
from fencepost.machines.hosts.memory.state import EmbeddedMachine
from fencepost.outbox.state.codec import Enqueued
from fencepost.raft.core.entry import Entry, EntryKind

from ...processes import run_process
from ...waiting import eventually_async
from ..disk.support import pass_time, simulated
from .support import Dearer, Raising, Shop, Shops, Stricter

pytestmark = pytest.mark.slow


def kind(*bases, **methods):
    return type("Variant", bases, methods)


class Quiet(Shop):
    """No result shows its fee."""

    def apply(self, context, order: str) -> int:
        return super().apply(context, order) * 0

    def state_digest(self):
        return b"%d" % sum(self.lines)


class Prepared(Shop):
    restore = None

    def prepare(self, chunks):
        return json.loads(b"".join(chunks))

    def adopt(self, lines):
        self.lines = lines


class NewFormat(Shop):
    def snapshot(self):
        return [pickle.dumps(self.lines)]

    def restore(self, chunks):
        data = b"".join(chunks)
        self.lines = json.loads(data) if data.startswith(b"[") else pickle.loads(data)


class Large(Shop):
    def snapshot(self):
        yield from super().snapshot()
        yield from repeat(b" " * 4096, 1000 * bool(self.lines))


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (Shop, Dearer),
        (Shop, Stricter),
        (Shop, Raising),
        (Quiet, kind(Quiet, fee=3)),
        (Prepared, kind(Prepared, fee=3)),
        (Shop, kind(NewFormat, fee=3)),
        (Large, kind(Large, fee=3)),
        (Shop, Quiet),
    ],
)
@pytest.mark.parametrize("on_error", ["stop", "abandon"])
@pytest.mark.parametrize("nodes", [1, 3])
@simulated
async def test_a_release_keeps_the_earlier_state_and_results(nodes, on_error, first, second):
    async with Shops(*[first] * nodes, on_error=on_error) as fleet:
        told = await fleet.nodes["n1"].propose("loan", id="loan")
        await fleet.order("tea")
        await fleet.deploy(second, *fleet.names)
        assert await fleet.nodes["n1"].read(lambda: fleet.machines["n1"].lines, consistency="stale") == [2, 2]
        for count, hand_over in enumerate((False, True, False), 1):
            await fleet.order("tea")
            for name in fleet.names:
                await fleet.restart(name, hand_over=hand_over)
                assert await fleet.lines(name) == [2, 2] + [second.fee] * count
                assert (await fleet.nodes[name].propose("loan", id="loan")).result == told.result
        assert (await fleet.findings(), fleet.snapshot_index()) == ({}, 0)


@simulated
async def test_the_digests_of_the_replay_do_not_stop_the_node():
    async with Shops(Quiet, Quiet, Quiet) as fleet:
        await fleet.order(*["tea"] * 1010)
        await fleet.deploy(kind(Quiet, fee=3), "n1")
        await pass_time(10)
        assert await fleet.lines("n1") == [2] * 1010


@simulated
async def test_a_rebuild_after_an_abandoned_proposal_keeps_the_past_too():
    async with Shops(Shop, on_error="abandon") as fleet:
        await fleet.order("tea")
        await fleet.deploy(kind(Raising, fee=3), "n1")
        await fleet.order("tea")
        with pytest.raises(ProposalAbandoned):
            await fleet.order("loan")
        assert await fleet.lines("n1") == [2, 3]


async def test_an_ordinary_snapshot_ends_the_need_for_the_file():
    async with Shops(Shop) as fleet:
        await fleet.order("tea")
        await fleet.deploy(Dearer, "n1")
        await fleet.order("tea")
        await fleet.nodes["n1"].snapshot()
        await eventually_async(lambda: not (fleet.folder / "n1/last-snapshot").exists())
        await fleet.restart("n1", hand_over=False)
        assert (await fleet.lines("n1"), list(fleet.folder.glob("n1/*-snapshot"))) == ([2, 3], [])


@simulated
async def test_a_release_neither_adds_nor_drops_an_earlier_proposal_s_commands():
    outbox, sent = Outbox(), []
    outbox.handlers("mail", guarantee="keyed")

    @outbox.effect(resource="mail")
    async def send(context, text: str) -> None:
        sent.append(text)

    def mailing(*texts):
        def apply(self, context, order: str) -> int:
            return len([send.enqueue(context, each) for each in texts]) and Shop.apply(self, context, order)

        return kind(Shop, apply=apply)

    async with Shops(mailing("bill"), outbox=lambda: outbox) as fleet:
        await fleet.order("tea")
        await fleet.deploy(mailing("new bill", "offer"), "n1")
        await pass_time(5)
        assert sent == ["bill"]


@pytest.mark.parametrize("snapshot_after", [None, 0, 70, 90])
@pytest.mark.parametrize("nodes", [1, 3])
@simulated
async def test_a_release_keeps_the_ids_beyond_the_limit_and_those_of_the_commands(nodes, snapshot_after):
    sent, effects = [], []

    def mail():
        (outbox := Outbox()).handlers("mail", guarantee="keyed")

        @outbox.effect(resource="mail")
        async def send(context, text: str) -> None:
            sent.append(text)

        effects.append(send)
        return outbox

    class First(Shop):
        def apply(self, context, order: str) -> int:
            if order == "loan":
                raise ZeroDivisionError
            effects[0].enqueue(context, order, id=f"bill-{order}")
            effects[0].enqueue(context, f"thanks for {order}")
            return super().apply(context, order)

    class Second(First):
        """Its replay leaves other ids, and takes the bills for cancelled."""

        fee = 3

        def apply(self, context, order: str) -> int:
            if context.index <= last:
                effects[0].enqueue(context, order, id=f"bill-{order}")
                enqueue_cancel(context, f"bill-{order}")
                return Shop.apply(self, context, "refused" if order.endswith("7") else order)
            return super().apply(context, order)

    orders, options = [f"tea-{each}" for each in range(100)], {"retention": ProposalRetention(ids=3)}
    async with Shops(*[First] * nodes, outbox=mail, on_error="abandon", **options) as fleet:
        for number, order in enumerate(orders):
            last = (await fleet.nodes["n1"].propose(order, id=order)).index
            for node in fleet.nodes.values() if number == snapshot_after else ():
                await node.snapshot()
        await pass_time(5)
        for has_snapshot in (False, False, True):
            for node in fleet.nodes.values() if has_snapshot else ():
                await node.snapshot()
            await fleet.deploy(Second, *fleet.names)
            for order in orders[:-3]:
                with pytest.raises(ResultLost):
                    await fleet.nodes["n1"].propose(order, id=order)
            assert [await fleet.lines(name) for name in fleet.names] == [[2] * 100] * nodes
        with pytest.raises(ProposalAbandoned):
            await fleet.order("loan")
        await fleet.order(orders[-1])  # Its bill is a repeat.
        await pass_time(5)
        assert sorted(sent) == sorted([*orders, *(f"thanks for {each}" for each in [*orders, orders[-1]])])


def test_a_command_that_had_no_place_in_the_log_at_the_stop_is_not_dropped():
    shop, bill = Shop(), Enqueued(5, 0, 1, 0, "bill")
    applier = EmbeddedMachine(shop, MsgpackCodec(str), MsgpackCodec(int))
    overlay = Overlay(None, shop, applier, Stop(9, 1, "", (4, 0), [bill], [], {}), None)
    data = encode_envelope(Envelope("", None, applier.commands.encode("tea")))
    overlay.apply(applier.apply, Entry(index=5, term=1, time_ns=0, kind=EntryKind.EMBEDDED, data=data))
    assert (shop.lines, applier.enqueued) == ([2], [bill])


@simulated
async def test_a_state_that_apply_has_emptied_is_kept_too():
    def queue(cleared):
        def apply(self, context, order: str) -> int:
            self.lines = self.lines[cleared:] if order == "clear" else [*self.lines, 2]
            return len(self.lines)

        return kind(Shop, apply=apply)

    async with Shops(queue(2)) as fleet:
        await fleet.order("tea", "tea", "clear")
        await fleet.deploy(queue(1), "n1")
        assert await fleet.lines("n1") == []


async def test_a_subscriber_gets_what_was_applied_at_first():
    async with Shops(Shop) as fleet:
        indexes = await fleet.order("loan")
        await asyncio.gather(*(fleet.nodes["n1"].propose("tea") for _ in range(5000)))
        await fleet.deploy(Stricter, "n1")
        async with aclosing(fleet.nodes["n1"].entries()) as entries:
            assert (await anext(entries)).index == indexes[0]


@pytest.mark.parametrize(("first", "second"), [(Shop, Dearer), (Shop, Raising), (Quiet, kind(Quiet, fee=3))])
@pytest.mark.parametrize("has_snapshot", [False, True])
@simulated
async def test_a_new_member_gets_the_past_that_the_log_no_longer_gives(first, second, has_snapshot):
    async with Shops(first) as fleet:
        await fleet.order("loan")
        await fleet.deploy(second, "n1")
        await fleet.order("tea")
        if has_snapshot:
            await fleet.nodes["n1"].snapshot()
            await fleet.restart("n1")
        fleet.programs["new"] = second
        await fleet.nodes["n1"].add_member("new", await fleet.start_new("new"), timeout_s=30)
        assert await fleet.lines("new") == [2, second.fee]


@simulated
async def test_a_member_that_has_missed_proposals_of_the_earlier_release_gets_their_first_results():
    async with Shops(Shop, Shop, Shop) as fleet:
        await fleet.order("tea")
        await fleet.stop("n3")
        await fleet.order("tea")
        await pass_time(1)
        await fleet.deploy(Dearer, "n1", "n2")
        fleet.programs["n3"] = Dearer
        await fleet.start("n3")
        await fleet.order("tea")
        assert [await fleet.lines(name) for name in fleet.names] == [[2, 2, 3]] * 3


class Announcing(Shop):
    """The program takes the news away, which are no part of the state."""

    def __init__(self):
        super().__init__()
        self.news = []

    def apply(self, context, order: str) -> int:
        self.news.append(order)
        return super().apply(context, order)


@pytest.mark.parametrize(
    "change", [{"fee": 30}, {"apply": lambda self, context, order: Announcing.apply(self, context, order) + 1}]
)
@simulated
async def test_a_queue_that_the_program_empties_does_not_cost_the_past(change):
    async with Shops(Announcing) as fleet:
        await fleet.order("tea")
        fleet.machines["n1"].news.clear()
        await fleet.deploy(kind(Announcing, **change), "n1")
        assert await fleet.lines("n1") == [2]


# -- careless programs ------------------------------------------------------------------------------


def unfinished(self, *arguments):
    raise NotImplementedError


def clears_and_raises(self, chunks):
    self.lines = []
    self.lines = pickle.loads(b"".join(chunks))


def misreads(self, chunks):
    data = json.loads(b"".join(chunks))
    self.lines = data["lines"] if isinstance(data, dict) else []


def as_dict(self):
    return [json.dumps({"lines": self.lines}).encode()]


STUBS = [
    {"snapshot": lambda self: []},
    {"snapshot": lambda self: [b"[]"]},
    {"snapshot": unfinished},
    {"snapshot": None},
    {"restore": lambda self, chunks: None},
    {"restore": unfinished},
    {"restore": None},
]
NEW_FORMATS = [
    {"snapshot": NewFormat.snapshot, "restore": clears_and_raises},
    {"snapshot": as_dict, "restore": misreads},
    {"snapshot": as_dict, "restore": lambda self, chunks: self.lines.extend(json.loads(b"".join(chunks))["lines"])},
]


@pytest.mark.parametrize(
    ("first", "second"), [(each, each) for each in STUBS] + [({}, each) for each in STUBS + NEW_FORMATS]
)
@simulated
async def test_a_wrong_snapshot_or_restore_loses_nothing_and_hides_no_change(first, second):
    async with Shops(kind(Shop, **first)) as fleet:
        await fleet.order("tea")
        await fleet.deploy(kind(Dearer, **second), "n1")
        await fleet.serves_nothing("n1")
        for count in (2, 3):
            await fleet.deploy(kind(Shop, **second), "n1")
            await fleet.order("tea")
            assert await fleet.lines("n1") == [2] * count


class Partial(Shop):
    """Its snapshot lacks the orders."""

    tag = ""

    def __init__(self):
        super().__init__()
        self.orders = []

    def apply(self, context, order: str) -> str:
        self.orders.append(order + self.tag)
        return f"{super().apply(context, order)} {self.orders[-1]}"


@simulated
async def test_a_part_that_the_snapshot_leaves_out_stays():
    async with Shops(Partial) as fleet:
        for count, release in enumerate((Partial, kind(Partial, fee=3), kind(Partial, fee=3)), 1):
            await fleet.order("tea")
            await fleet.deploy(release, "n1")
            assert (await fleet.lines("n1"), fleet.machines["n1"].orders) == ([2, 2, 3][:count], ["tea"] * count)


@simulated
async def test_a_change_in_a_part_that_the_snapshot_leaves_out_is_not_served():
    async with Shops(Partial) as fleet:
        await fleet.order("tea")
        await fleet.deploy(kind(Partial, tag="!"), "n1")
        await fleet.serves_nothing("n1")


class Counted(Shop):
    """Clearing its lines does not give the initial state."""

    def snapshot(self):
        return [json.dumps([self.calls, self.lines]).encode()]

    def restore(self, chunks):
        self.calls, self.lines = json.loads(b"".join(chunks))


@pytest.mark.parametrize("program", [Shop, Counted])
@pytest.mark.parametrize("goes_on", [False, True])
@simulated
async def test_a_state_that_is_cleared_before_the_stop_comes_back(program, goes_on):
    async with Shops(program) as fleet:
        await fleet.order("tea", "tea")
        fleet.machines["n1"].lines.clear()
        await fleet.order(*["tea"] * goes_on)
        await fleet.deploy(kind(program), "n1")
        assert await fleet.lines("n1") == [2] * (2 + goes_on)


class InDatabase:
    def __init__(self):
        self.db = sqlite3.connect(":memory:", check_same_thread=False)  # Any thread may collect it.
        self.db.execute("CREATE TABLE fees (fee)")

    lines = property(lambda self: [fee for (fee,) in self.db.execute("SELECT fee FROM fees")])
    snapshot, restore = Shop.snapshot, unfinished

    def apply(self, context, order: str) -> None:
        self.db.execute("INSERT INTO fees VALUES (2)")

    def __del__(self):
        self.db.close()


@pytest.mark.parametrize("tidy", [sqlite3.Connection.close, lambda db: db.execute("DELETE FROM fees")])
@simulated
async def test_a_database_that_is_closed_or_emptied_before_the_stop_comes_back(tidy):
    async with Shops(InDatabase) as fleet:
        await fleet.order("tea")
        tidy(fleet.machines["n1"].db)
        await fleet.restart("n1")
        assert await fleet.lines("n1") == [2]


@simulated
async def test_a_new_field_survives_a_restore_that_takes_the_old_state_as_it_is():
    class First:
        def __init__(self):
            self.state = {"lines": []}

        lines = property(lambda self: self.state["lines"])

        def apply(self, context, order: str) -> None:
            self.lines.append(2)

        def snapshot(self):
            return [pickle.dumps(self.state)]

        def restore(self, chunks):
            self.state = pickle.loads(b"".join(chunks))

    class Second(First):
        def __init__(self):
            self.state = {"lines": [], "count": 0}

        def apply(self, context, order: str) -> None:
            self.state["count"] += super().apply(context, order) or 1

    async with Shops(First) as fleet:
        await fleet.order("tea")
        await fleet.deploy(Second, "n1")
        await fleet.order("tea")
        assert fleet.machines["n1"].state == {"lines": [2, 2], "count": 2}


async def test_a_release_that_raises_and_cannot_restore_says_what_to_do():
    async with Shops(Shop, on_error="abandon") as fleet:
        await fleet.order("loan", "tea")
        await fleet.deploy(kind(Raising, snapshot=as_dict, restore=misreads), "n1")
        [error] = await fleet.failures()
        assert isinstance(error, FencepostError)
        assert "now raises, and restore cannot read it" in error.message
        (fleet.folder / "n1" / error.next_step.rpartition("/")[2]).unlink()
        await fleet.start()
        await eventually_async(lambda: fleet.nodes["n1"]._started.server.replays.difference)
        assert await fleet.dismiss() == ["n1"]
        assert await fleet.lines("n1") == [2]


async def test_a_damaged_file_is_like_none():
    async with Shops(Shop) as fleet:
        await fleet.order("tea")
        await fleet.stop("n1")
        path = fleet.folder / "n1/last-snapshot"
        path.write_bytes(path.read_bytes().replace(b"[2]", b"[7]"))
        with capture_logs() as logs:
            await fleet.start()
        assert "last_snapshot_not_used" in [each["event"] for each in logs]
        assert await fleet.lines("n1") == [2]


SETS = """
import asyncio, json, pickle, sys
from fencepost import Node, NodeSettings

class Guests:
    def __init__(self): self.names = set()
    def apply(self, context, name: str) -> None: self.names.add(name + sys.argv[3])
    def snapshot(self): return [pickle.dumps(self.names)]
    def restore(self, chunks): self.names = pickle.loads(b"".join(chunks))

if sys.argv[2] == "lossy":
    Guests.snapshot = lambda self: [json.dumps(list(self.names)).encode()]
    Guests.restore = lambda self, chunks: setattr(self, "names", json.loads(b"".join(chunks)))

async def main():
    async with Node(NodeSettings(**json.loads(sys.argv[1])), guests := Guests()) as node:
        for name in sys.argv[4:]: await node.propose(name)
        print(await node.read(lambda: "".join(sorted(guests.names))))

asyncio.run(main())
"""


@pytest.mark.parametrize(("codec", "suffix"), [("pickle", "!"), ("lossy", "")])
def test_snapshots_whose_bytes_vary_between_processes(tmp_path, monkeypatch, codec, suffix):
    own = Shops(Shop, folder=tmp_path).settings_of("n1")
    settings = json.dumps(
        {name: str(getattr(own, name)) for name in ("cluster_id", "node_id", "data_dir", "peer", "client")}
    )
    for seed, words in enumerate((["", *"abcdef"], ["", "g"], [suffix, "h"]), 1):
        monkeypatch.setenv("PYTHONHASHSEED", str(seed))
        output = run_process([sys.executable, "-c", SETS, settings, codec, *words]).stdout
    assert output.split()[-1] == f"abcdefgh{suffix}"
