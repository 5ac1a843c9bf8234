"""Typed effects in an embedded outbox: payloads, results, and the loops that handlers run on."""

import asyncio
import sqlite3
import sys
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, TypedDict

import msgspec
import pytest

from fencepost import (
    ClaimContext,
    CommandFailed,
    CommandInvalid,
    Committed,
    ConfigurationError,
    EffectContext,
    FencepostError,
    FencingToken,
    Node,
    OperationIdReused,
    Outbox,
    OutcomeUnknown,
    ResultLost,
    Retry,
)
from fencepost.outbox.state.codec import Command
from tests.waiting import eventually_async

from ..embedded.support import Add, Counters, Mail, Post, Sent, calm, counting, mailing
from ..ledger import sqlite_ledger

pytestmark = pytest.mark.slow


class Row(TypedDict):
    name: str
    count: int


class Item(msgspec.Struct):
    price: float
    tags: list[str] = []


@dataclass
class Order:
    items: list[Item]
    by_day: dict[int, str] = field(default_factory=dict)
    raw: bytes = b""


def everything(seen: list[Any]) -> tuple[Outbox, dict[str, Any]]:
    outbox = Outbox()
    outbox.handlers("any", guarantee="keyed", retry=Retry(max_attempts=2, backoff_s=0.001))

    @outbox.effect("row", resource="any", payload=Row)
    async def row(context: EffectContext, payload: Row) -> Row:
        seen.append(payload)
        return {"name": payload["name"], "count": payload["count"] + 1}

    @outbox.effect("order", resource="any", payload=Order)
    def order(context: EffectContext, payload: Order) -> Order:
        seen.append((payload, context))
        return payload

    @outbox.effect("nothing", resource="any", payload=int)
    async def nothing(context: EffectContext, payload: int) -> None:
        seen.append(threading.current_thread().name)

    @outbox.effect("odd", resource="any", payload=str)
    async def odd(context: EffectContext, payload: str) -> int:
        return payload if payload != "object" else object()

    @outbox.effect("once", resource="any", payload=str, retry=Retry(max_attempts=1), timeout_s=0.05)
    async def once(context: EffectContext, payload: str) -> None:
        seen.append(context.attempt)
        await asyncio.Event().wait()

    return outbox, {"row": row, "order": order, "nothing": nothing, "odd": odd, "once": once}


async def test_typed_payloads_and_results_keep_their_types(tmp_path: Path) -> None:
    seen: list[Any] = []
    outbox, effects = everything(seen)
    async with counting(tmp_path, outbox=lambda: outbox) as cluster:
        await cluster.leader()
        handle = await outbox.submit(effects["row"], Row(name="a", count=1), id="row-1", lane="l")
        assert handle.operation_id == "row-1"
        assert await handle.result() == {"name": "a", "count": 2}

        order = Order([Item(1.5, ["x"]), Item(2)], {7: "sunday"}, b"\x00\xff")
        handle = await outbox.submit(effects["order"], order, lane="orders")
        committed = await handle.committed()
        result = await handle.result()
        assert result == order
        assert isinstance(result.items[0], Item)
        got, context = seen[-1]
        assert got == order
        assert (context.operation_id, context.index, context.attempt) == (handle.operation_id, committed.index, 1)
        assert context.token == FencingToken(1, context.entry_term)
        assert (context.effect, context.lane) == ("order", "orders")
        assert handle.operation_id[14] == "7", "it carries its time"

        assert await (await outbox.submit(effects["nothing"], 5)).result() is None
        assert seen[-1] == "fencepost-effects"
        assert "Order" in repr(effects["order"].payload)

        for odd in ("text", "object"):
            with pytest.raises(ResultLost, match="succeeded"):
                await (await outbox.submit(effects["odd"], odd)).result()

        # This effect has its own policy and timeout. Its only attempt times out, so the outcome is unknown.
        before = len(seen)
        with pytest.raises(OutcomeUnknown, match="in doubt"):
            await (await outbox.submit(effects["once"], "x")).result()
        assert seen[before:] == [1]


@pytest.mark.parametrize(
    ("effect", "payload", "why"),
    [
        ("row", {"name": "a"}, "missing required field `count`"),
        ("row", {"name": "a", "count": "1"}, "Expected `int`, got `str`"),
        ("order", {"items": []}, "it is a dict"),
        ("order", Order([Item(float("nan"))]), "JSON"),
        ("order", Order([Item("free")]), "Expected `float`"),
        ("nothing", 1.5, "it is a float"),
        ("nothing", None, "it is a NoneType"),
    ],
)
async def test_invalid_payload_is_refused_before_sending(effect: str, payload: Any, why: str) -> None:
    _, effects = everything([])
    with pytest.raises(CommandInvalid, match=f"payload of effect '{effect}' does not fit") as refused:
        effects[effect].encode(payload)
    assert why in refused.value.message


def test_payload_type_may_be_a_local_class() -> None:
    @dataclass
    class Local:
        name: str

    @dataclass
    class Back:
        name: str

    outbox = Outbox()
    outbox.handlers("any", guarantee="keyed")

    @outbox.effect("local", resource="any", payload=Local)
    def local(context: EffectContext, payload: Local) -> Sent:
        return Sent(payload.name, 1)

    assert local.encode(Local("a")) == b'{"name":"a"}'
    assert local.decode_result(b'{"attempt":1,"text":"a"}') == Sent("a", 1)

    @outbox.effect(resource="any")
    def back(context: EffectContext, payload: Local) -> Back:
        return Back(payload.name)

    assert (back.name, back.payload, back.result) == ("back", Local, Back)


def test_equal_payloads_are_encoded_to_equal_bytes() -> None:
    _, effects = everything([])
    assert effects["row"].encode({"count": 1, "name": "a"}) == effects["row"].encode({"name": "a", "count": 1})


async def test_effect_runs_once_across_nodes_and_leaders(tmp_path: Path) -> None:
    post = Post()
    effects: dict[str, Any] = {}

    def make() -> Outbox:
        outbox, send = mailing(post)
        effects[str(id(outbox))] = send
        return outbox

    async with calm(tmp_path, 3, outbox=make) as cluster:

        def sender(name: str) -> tuple[Outbox, Any]:
            return cluster.outboxes[name], effects[str(id(cluster.outboxes[name]))]

        leader, follower = await cluster.leader(), await cluster.follower()
        # The handler blocks until its leader has stopped. The next leader sends the mail with the same key.
        outbox, send = sender(follower)
        handle = await outbox.submit(send, Mail("held", 5), id="m")
        await handle.committed()
        waiting = asyncio.create_task(handle.result())
        await eventually_async(lambda: bool(post.calls), within_s=20, what="the first attempt")
        await cluster.stop(leader, hand_over=False)
        post.gate.set()
        sent = await waiting
        assert (sent.text, sent.attempt) == ("held 5", 2)
        assert post.calls == [("m", 1), ("m", 2)]
        assert list(post.sent) == ["m"]
        for name in cluster.nodes:
            outbox, send = sender(name)
            again = await outbox.submit(send, Mail("held", 5), id="m")
            assert (await again.committed()).replayed
            assert await again.result() == sent
            reused = await outbox.submit(send, Mail("held", 6), id="m")
            with pytest.raises(OperationIdReused):
                await reused.committed()
        assert len(post.calls) == 2


async def test_errors_report_the_outcome(tmp_path: Path) -> None:
    post = Post()
    outbox, send = mailing(post)
    async with counting(tmp_path, outbox=lambda: outbox) as cluster:
        await cluster.leader()
        with pytest.raises(CommandFailed, match="no such address"):
            await (await outbox.submit(send, Mail("nobody", 1))).result()
        assert await (await outbox.submit(send, Mail("slow", 1))).result() == Sent("slow 1", 3)
        handle = await outbox.submit(send, Mail("held", 1), id="h")
        await handle.committed()
        with pytest.raises(OutcomeUnknown, match="h may have been executed"):
            await handle.result(timeout_s=0.1)
        post.gate.set()
        assert (await handle.result()).text == "held 1"
        # A payload that cannot be decoded may come from another version of the program. Its command is therefore
        # retried instead of failed.
        node = cluster.nodes["n1"]._running
        await node.submissions.submit(Command("old", "mail", "send", "", b'{"to":5}'), 1, None)
        machine = node.server.machine
        await eventually_async(lambda: machine.commands["old"].attempt > 1, within_s=20, what="another attempt")
        assert machine.commands["old"].history[2].note.startswith("its payload does not fit Mail on this node")


def _given(outbox: Outbox) -> Outbox:
    return outbox


@pytest.fixture
def elsewhere() -> Iterator[asyncio.AbstractEventLoop]:
    """An event loop on another thread of the host program."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, name="embedders-own")
    thread.start()
    yield loop
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


async def test_handlers_run_on_the_chosen_loop(tmp_path: Path, elsewhere: asyncio.AbstractEventLoop) -> None:
    here = threading.current_thread().name
    choices: list[tuple[Any, str]] = [
        ("own", "fencepost-effects"),
        ("node", here),
        (asyncio.get_running_loop(), here),
        (elsewhere, "embedders-own"),
    ]
    for number, (choice, thread) in enumerate(choices):
        post = Post()
        outbox, send = mailing(post, handlers_on=choice)
        async with counting(tmp_path / str(number), outbox=partial(_given, outbox)) as cluster:
            await cluster.leader()
            assert (await (await outbox.submit(send, Mail("a", 1))).result()).text == "a 1"
            assert post.threads == {thread}
    with pytest.raises(ConfigurationError, match="handlers_on='thread'"):
        Outbox(handlers_on="thread")


async def test_blocking_handler_does_not_stall_node(tmp_path: Path, elsewhere: asyncio.AbstractEventLoop) -> None:
    """The handler blocks its own event loop until the node, which runs on another loop, has made progress."""
    for number, choice in enumerate(("own", elsewhere)):
        post = Post()
        outbox, send = mailing(post, handlers_on=choice)
        async with counting(tmp_path / str(number), outbox=partial(_given, outbox)) as cluster:
            node = cluster.nodes[await cluster.leader()]
            term = node.status.term
            handle = await outbox.submit(send, Mail("held", 1))
            await handle.committed()

            async def blocked(post: Post = post) -> bool:
                return bool(post.calls)

            await eventually_async(blocked, within_s=20, what="the handler blocking")
            assert (await node.propose(Add("a", 1))).result == 1
            assert post.calls == [(handle.operation_id, 1)]
            assert not post.sent
            assert await node.read(lambda: 1) == 1
            assert (node.status.role, node.status.term) == ("leader", term)
            post.gate.set()
            assert (await handle.result()).text == "held 1"


async def test_outbox_runs_effects_on_a_sqlite_resource_defined_in_code(tmp_path: Path) -> None:
    outbox = Outbox()
    outbox.sqlite(
        "ledger",
        tmp_path / "ledger.db",
        schema="CREATE TABLE IF NOT EXISTS entries(account TEXT, cents INTEGER)",
        effects={"credit": "INSERT INTO entries(account, cents) VALUES (:account, :cents)"},
    )
    credit = outbox.declare("credit", resource="ledger", payload=dict[str, Any], result=dict[str, int])
    async with counting(tmp_path, outbox=lambda: outbox) as cluster:
        node = cluster.nodes[await cluster.leader()]
        handle = await outbox.submit(credit, {"account": "alice", "cents": 5})
        assert await handle.result() == {"rows": 1}
        assert node.status.resources == {"ledger": "active"}
        assert node.status.ready
    with sqlite3.connect(tmp_path / "ledger.db") as database:
        assert database.execute("SELECT account, cents FROM entries").fetchall() == [("alice", 5)]
    database.close()


async def test_a_declared_retry_overrides_the_configuration_file_for_that_effect(tmp_path, monkeypatch):
    (tmp_path / "closed_bank.py").write_text(
        "from fencepost import Retryable\ncalls = []\n"
        "def call(context, payload):\n    calls.append(context.effect)\n    raise Retryable('closed')\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    config = (
        '[resources.bank]\nkind = "python"\nhandler = "closed_bank:call"\nguarantee = "keyed"\n'
        'max_attempts = 2\nbackoff = "1ms"\neffects = {pay = {}, refund = {}}\n'
    )
    cluster = counting(tmp_path / "cluster", config=config)
    file = cluster.config_file("n1")
    outbox = Outbox()
    pay = outbox.declare("pay", resource="bank", payload=int, retry=Retry(max_attempts=4, backoff_s=0.001))
    refund = outbox.declare("refund", resource="bank", payload=int)
    async with Node(file, outbox=outbox):
        for effect in (pay, refund):
            with pytest.raises(CommandFailed, match="dead"):
                await (await outbox.submit(effect, 1)).result()
    assert sys.modules.pop("closed_bank").calls == ["pay"] * 4 + ["refund"] * 2


async def test_outbox_submits_to_configured_resources(tmp_path: Path) -> None:
    cluster = counting(tmp_path, config=sqlite_ledger())
    file = cluster.config_file("n1")
    post = Post()
    outbox, send = mailing(post)
    credit = outbox.declare("credit", resource="ledger", payload=dict[str, int])
    async with Node(file, Counters(), outbox=outbox) as node:
        assert (await node.propose(Add("a", 2))).result == 2
        assert await (await outbox.submit(credit, {"cents": 1})).result() == {"rows": 1}
        assert await (await outbox.submit(send, Mail("a", 1))).result() == Sent("a 1", 1)
        assert sorted(node.status.resources) == ["ledger", "mail"]
    twice = Outbox()
    twice.sqlite("ledger", tmp_path / "l.db", effects={"credit": "SELECT 1"})
    with pytest.raises(ConfigurationError, match="defined in"):
        await Node(file, outbox=twice).__aenter__()


def test_invalid_definitions_are_refused() -> None:
    outbox = Outbox()
    with pytest.raises(ConfigurationError, match="no handler resource 'mail'"):
        outbox.effect("send", resource="mail", payload=Mail)
    with pytest.raises(ConfigurationError, match="naked"):
        outbox.handlers("printer", guarantee="naked")
    with pytest.raises(ConfigurationError, match="guarantee 'exactly-once'"):
        outbox.handlers("mail", guarantee="exactly-once")
    outbox, _ = mailing(Post())
    with pytest.raises(ConfigurationError, match="defined twice"):
        outbox.handlers("mail", guarantee="keyed")
    with pytest.raises(ConfigurationError, match="defined twice"):
        outbox.declare("send", resource="mail", payload=Mail)
    with pytest.raises(ConfigurationError, match="cannot be represented in JSON"):
        outbox.declare("other", resource="mail", payload=Mail | Sent)


def test_claim_hook_needs_fenced_handler_resource() -> None:
    outbox = Outbox()
    outbox.handlers("keyed", guarantee="keyed")
    outbox.handlers("mail", guarantee="fenced")
    for wrong in ("keyed", "nothing"):
        with pytest.raises(ConfigurationError, match=f"no fenced handler resource '{wrong}'"):
            outbox.claim(resource=wrong)
    before = outbox._described()
    outbox.claim(resource="mail")(lambda context: None)
    with pytest.raises(ConfigurationError, match="defined twice"):
        outbox.claim(resource="mail")(lambda context: None)
    assert outbox._described() != before, "nodes with and without it are told apart"


async def test_claim_hook_runs_before_first_effect(tmp_path: Path) -> None:
    told: list[tuple[str, FencingToken, str, str]] = []

    outbox = Outbox()
    outbox.handlers("mail", guarantee="fenced")

    @outbox.claim(resource="mail")
    async def claim(context: ClaimContext) -> None:
        told.append(("claim", context.token, context.holder, context.cluster_id))

    @outbox.effect("send", resource="mail", payload=int)
    async def send(context: EffectContext, payload: int) -> None:
        told.append(("send", context.token, context.holder, context.cluster_id))

    async with counting(tmp_path, outbox=lambda: outbox) as cluster:
        await cluster.leader()
        await (await outbox.submit(send, 1)).result()
    claimed, sent = told
    assert (claimed[0], sent[0]) == ("claim", "send")
    assert claimed[1:] == sent[1:]
    assert (claimed[1].incarnation, claimed[3]) == (1, "embedded")


async def test_an_outbox_belongs_to_one_node_at_a_time(tmp_path: Path) -> None:
    outbox, send = mailing(Post())
    _, stranger = mailing(Post())
    with pytest.raises(FencepostError, match="no running node"):
        await outbox.submit(send, Mail("a", 1))
    async with counting(tmp_path / "1", outbox=lambda: outbox) as cluster:
        await cluster.leader()
        with pytest.raises(ConfigurationError, match="another outbox"):
            await outbox.submit(stranger, Mail("a", 1))
        with pytest.raises(ConfigurationError, match="another node"):
            await counting(tmp_path / "2", outbox=lambda: outbox).start()
        with pytest.raises(ConfigurationError, match="in use"):
            outbox.handlers("late", guarantee="keyed")
        assert await (await outbox.submit(send, Mail("a", 1))).result() == Sent("a 1", 1)
        handle = await outbox.submit(send, Mail("b", 1))
        await cluster.stop("n1")
        # A submission in flight when the node closes ends with an error that states its outcome.
        (end,) = await asyncio.gather(handle.committed(), return_exceptions=True)
        assert isinstance(end, Committed) or (isinstance(end, FencepostError) and end.outcome in ("unknown", "retry"))
    async with counting(tmp_path / "1", outbox=lambda: outbox) as cluster:
        await cluster.leader()
        assert (await (await outbox.submit(send, Mail("a", 2), id="again")).result()).text == "a 2"


def test_different_definitions_have_different_digests() -> None:
    def described(payload: Any) -> Any:
        outbox = Outbox()
        outbox.handlers("mail", guarantee="keyed")
        outbox.declare("send", resource="mail", payload=payload)
        return outbox._described()

    assert described(Mail) == described(Mail)
    assert described(Mail) != described(Row)
