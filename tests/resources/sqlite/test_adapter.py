"""Behaviour specific to SQLite: parameters, results, and the thread that runs the statements."""

import asyncio
import json
import re
import threading
from pathlib import Path
from typing import Any

import pytest

from fencepost.base.errors import StaleLeader
from fencepost.outbox.resource import AttemptOutcome
from fencepost.resources.common.ledger.audit import read_ledger
from fencepost.resources.sqlite.effect import SqliteEffect

from ..subjects import attempt_of, token
from .adapter_helpers import FAILED, INSERT, SUCCEEDED, TABLE, Open, open_ledger, path, query, run, write

__all__ = ["open_ledger", "path"]


# -- parameters and results ---------------------------------------------------------------------------


async def test_keys_of_the_payload_are_bound_by_name(open_ledger: Open, path: Path) -> None:
    resource = await open_ledger()
    (outcome,) = await run(resource, {"account": "alice", "cents": 5, "unused": True})
    assert outcome == AttemptOutcome(SUCCEEDED, b'{"rows":1}', "", False)
    assert query(path, "SELECT account, cents FROM entries") == [("alice", 5)]


@pytest.mark.parametrize(
    ("value", "bound"),
    [
        (5, 5),
        (-(1 << 63), -(1 << 63)),
        (1.5, 1.5),
        ("ü", "ü"),
        (None, None),
        (True, 1),
        ([1, {"b": 2, "a": 1}], '[1,{"a":1,"b":2}]'),
        ({"k": "ü"}, '{"k":"ü"}'),
    ],
)
async def test_values_are_bound_with_their_types(open_ledger: Open, path: Path, value: Any, bound: Any) -> None:
    resource = await open_ledger()
    (outcome,) = await run(resource, {"account": "a", "cents": value})
    assert outcome.status is SUCCEEDED
    assert query(path, "SELECT cents FROM entries") == [(bound,)]


async def test_built_in_parameters_override_the_payload(open_ledger: Open) -> None:
    resource = await open_ledger("SELECT :operation_id AS o, :lane AS l, :log_index AS i, :payload AS p")
    payload = {"operation_id": "x", "lane": "x", "log_index": 0, "payload": "x"}
    (outcome,) = await run(resource, payload, start=7, lane="k")
    assert json.loads(outcome.result) == {"o": "a7", "l": "k", "i": 7, "p": json.dumps(payload)}


async def test_parameters_name_nested_fields(open_ledger: Open, path: Path) -> None:
    resource = await open_ledger("SELECT :r.body.id AS id, :r.list.1 AS item, ':r.body' AS text -- :no.such")
    outcomes = await run(resource, {"r": {"body": {"id": 7}, "list": [1, 2]}}, {"r": None}, {})
    assert [json.loads(each.result) for each in outcomes[:2]] == [
        {"id": 7, "item": 2, "text": ":r.body"},
        {"id": None, "item": None, "text": ":r.body"},
    ]
    assert "the payload has no 'r', which the SQL needs as :r.body.id" in outcomes[2].error
    await resource.close()
    inserting = await open_ledger("INSERT INTO entries(account, cents) VALUES (:r.account, :r.cents)")
    await run(inserting, *({"r": {"account": f"a{n}", "cents": n}} for n in range(1, 6)), start=10)
    assert query(path, "SELECT sum(cents) FROM entries") == [(15,)]


async def test_a_payload_that_is_not_json_can_be_stored_whole(open_ledger: Open) -> None:
    resource = await open_ledger("SELECT typeof(:payload) AS kind")
    text, blob = await run(resource, b"no json", b"\xff\x00")
    assert (text.result, blob.result) == (b'{"kind":"text"}', b'{"kind":"blob"}')


@pytest.mark.parametrize(
    ("payload", "why"),
    [
        ({"cents": 1}, r"no 'account', which the SQL needs as :account \(it has cents\)"),
        ({}, "it has no keys"),
        (["account"], "not an object: list"),
        (b"{", "not JSON"),
        (b"\xff", "not JSON"),
        ({"account": "a", "cents": 1 << 63}, "does not fit into 64 bits"),
        ({"account": "a", "cents": 10**30}, "64 bits"),
        ({"account": "a", "cents": 13}, "CHECK constraint"),
    ],
)
async def test_a_payload_that_does_not_fit_fails_permanently_and_alone(
    open_ledger: Open, path: Path, payload: Any, why: str
) -> None:
    resource = await open_ledger()
    before, outcome, after = await run(resource, {"account": "b", "cents": 1}, payload, {"account": "c", "cents": 1})
    assert (before.status, outcome.status, after.status) == (SUCCEEDED, FAILED, SUCCEEDED)
    assert re.search(why, outcome.error)
    assert query(path, "SELECT account FROM entries") == [("b",), ("c",)]


@pytest.mark.parametrize(
    ("sql", "result"),
    [
        ("INSERT INTO entries (account) VALUES ('x') RETURNING id, account", {"id": 3, "account": "x"}),
        ("UPDATE entries SET cents = 9", {"rows": 2}),
        ("UPDATE entries SET cents = 9 WHERE account = 'nobody'", {"rows": 0}),
        ("UPDATE entries SET cents = 9 WHERE account = 'nobody' RETURNING id", {"rows": 0}),
        ("UPDATE entries SET cents = 9 RETURNING account", [{"account": "a"}, {"account": "b"}]),
        ("SELECT x'00ff' AS blob, 1.5 AS f, NULL AS n", {"blob": "AP8=", "f": 1.5, "n": None}),
        ("WITH x AS (SELECT 1) DELETE FROM entries WHERE account = 'a'", {"rows": 1}),
    ],
)
async def test_the_result_of_a_statement_is_returned_as_json(open_ledger: Open, sql: str, result: Any) -> None:
    resource = await open_ledger(sql, schema=f"{TABLE} INSERT OR IGNORE INTO entries (account) VALUES ('a'), ('b');")
    (outcome,) = await run(resource, {})
    assert json.loads(outcome.result) == result


async def test_a_result_that_is_too_large_undoes_its_effect(open_ledger: Open, path: Path) -> None:
    resource = await open_ledger("INSERT INTO entries (account) VALUES (:account) RETURNING hex(zeroblob(:size)) AS h")
    large, small = await run(resource, {"account": "a", "size": 40_000}, {"account": "b", "size": 4})
    assert (large.status, small.status) == (FAILED, SUCCEEDED)
    assert query(path, "SELECT account FROM entries") == [("b",)]


# -- the pause and the thread -----------------------------------------------------------------------------


@pytest.mark.scenario("S47")
@pytest.mark.requirement(78, 121)
async def test_a_leader_that_sleeps_in_its_effect_is_refused_when_it_wakes(open_ledger: Open, path: Path) -> None:
    """The effect's ``think`` delay holds no lock, so a newer leader can claim during the delay, as in the demo."""
    newer = await open_ledger()
    loop = asyncio.get_running_loop()

    def frozen(seconds: float) -> None:
        assert seconds == 2.0
        asyncio.run_coroutine_threadsafe(newer.claim(token(2), "n2"), loop).result()
        batch = [attempt_of({"account": "a", "cents": 1}, "a1", 1, effect="run")]
        asyncio.run_coroutine_threadsafe(newer.execute(token(2), "n2", batch), loop).result()

    old = await open_ledger(think_ns=2_000_000_000, pause=frozen)
    await old.claim(token(1), "n1")
    with pytest.raises(StaleLeader):
        await run(old, {"account": "a", "cents": 1})
    assert query(path, "SELECT account FROM entries") == [("a",)]
    (refusal,) = read_ledger(path).refusals
    assert (refusal.token, refusal.operations) == (token(1), ["a1"])


async def test_a_batch_waits_only_for_the_longest_think_delay_of_its_effects(open_ledger: Open) -> None:
    pauses: list[float] = []
    effects = {
        "run": SqliteEffect(INSERT, 1_000_000_000),
        "slow": SqliteEffect(INSERT, 3_000_000_000),
        "none": SqliteEffect(INSERT),
    }
    resource = await open_ledger(effects=effects, pause=pauses.append)
    batch = [
        attempt_of({"account": str(index), "cents": 1}, f"a{index}", index, effect=effect)
        for index, effect in enumerate(["run", "slow", "none", "run"], 1)
    ]
    await resource.execute(token(1), "n1", batch)
    await resource.execute(token(1), "n1", [attempt_of({"account": "x", "cents": 1}, "x", 9, effect="none")])
    assert pauses == [3.0]


async def test_each_resource_blocks_only_its_own_thread(open_ledger: Open, tmp_path: Path) -> None:
    entered, go_on = threading.Event(), threading.Event()
    names: list[str] = []

    def block(_: float) -> None:
        names.append(threading.current_thread().name)
        entered.set()
        assert go_on.wait(30)

    slow = await open_ledger(think_ns=1, pause=block)
    other = await open_ledger(path=tmp_path / "other.db")
    under_way = asyncio.ensure_future(run(slow, {"account": "a", "cents": 1}))
    await asyncio.get_running_loop().run_in_executor(None, entered.wait, 30)
    (outcome,) = await run(other, {"account": "a", "cents": 1})
    assert outcome.status is SUCCEEDED
    assert not under_way.done()
    go_on.set()
    await under_way
    assert names[0].startswith("resource-ledger")


async def test_cancelling_the_caller_leaves_no_half_applied_effect(open_ledger: Open, path: Path) -> None:
    """The caller is cancelled during an effect, as when leadership is lost. The effect completes and is recorded."""
    entered, go_on = threading.Event(), threading.Event()

    def block(_: float) -> None:
        entered.set()
        assert go_on.wait(30)

    resource = await open_ledger(think_ns=1, pause=block)
    under_way = asyncio.ensure_future(run(resource, {"account": "a", "cents": 1}))
    await asyncio.get_running_loop().run_in_executor(None, entered.wait, 30)
    under_way.cancel()
    with pytest.raises(asyncio.CancelledError):
        await under_way
    go_on.set()
    (outcome,) = await run(resource, {"account": "a", "cents": 1})
    assert outcome.replayed
    assert query(path, "SELECT account FROM entries") == [("a",)]


async def test_a_stale_token_is_refused_even_if_the_refusal_cannot_be_recorded(open_ledger: Open, path: Path) -> None:
    resource = await open_ledger()
    await resource.claim(token(5), "n1")
    write(path, "DROP TABLE fencepost_refusals; CREATE TABLE fencepost_refusals (other);")
    with pytest.raises(StaleLeader):
        await run(resource, {"account": "a", "cents": 1})
    await resource.close()
    path.unlink()
