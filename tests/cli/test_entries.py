"""How each kind of log entry is displayed, as a summary line and in full."""

import json
from typing import get_args

import msgspec
import pytest

from fencepost.api.proposals.envelope import Delivery, Envelope, encode_envelope
from fencepost.base.token import FencingToken
from fencepost.cli.entries import KIND_LENGTH_MAX, entry_json, summary
from fencepost.machines.applying.marks import pack
from fencepost.outbox.state.codec import (
    Abandon,
    Activation,
    BeginCancel,
    Cancel,
    Command,
    Definitions,
    Discard,
    Dismiss,
    Dispatch,
    DispatchRow,
    Election,
    EndCancel,
    Enqueue,
    Enqueued,
    Expiry,
    Late,
    LateRow,
    Losses,
    LostEnding,
    Many,
    OnEnd,
    OutboxEntry,
    Outcome,
    OutcomeRow,
    Place,
    Redo,
    Redrive,
    Replace,
    Resolve,
    Retention,
    Retry,
    StageSeconds,
    Tick,
    Uncertain,
    encode,
    with_metadata,
)
from fencepost.outbox.state.command_state import CommandState
from fencepost.outbox.state.loss_table import LossStatus, Lost
from fencepost.outbox.state.transitions import AttemptVerdict, Ruling
from fencepost.raft.core.entry import Entry, EntryKind
from fencepost.raft.node.apply import verdicts as v
from fencepost.raft.node.apply.cluster import encode_change

TOKEN = FencingToken(1, 3)
SHOWN: list[tuple[OutboxEntry, str]] = [
    (Command("a", "ledger", "credit", "k", b"{}", 5, 9), "command a: ledger credit lane k"),
    (Dispatch("ledger", TOKEN, [DispatchRow(4, 2)]), "dispatch ledger 1.3: 4/2"),
    (
        Outcome("ledger", TOKEN, [OutcomeRow(4, 2, int(AttemptVerdict.RETRY), b"", "503", 7)]),
        "outcome ledger 1.3: 4/2 retry",
    ),
    (Activation("ledger", TOKEN, "n1/i/1", "fenced"), "activation ledger 1.3 by n1/i/1"),
    (Election("n1", TOKEN, [StageSeconds("elect", 0.5)]), "election of n1 1.3, 0.500 s"),
    (Cancel("a", TOKEN, True, "ordered twice"), "cancel a: ordered twice"),
    (BeginCancel([2, 4, 5, 6], "wrong file"), "begin-cancel of 3 between entries 2 and 5: wrong file"),
    (EndCancel(6), "end-cancel of the selection of entry 6"),
    (Retry("a", 2, "fixed"), "retry a: fixed"),
    (Losses(Lost.ROW, "shop", LossStatus.OPEN, ["a", "b"]), "losses (row) of shop, open: a, b"),
    (Abandon("ledger", TOKEN, ["a"], "refunded"), "abandon a: refunded"),
    (Redo("a", "ada", ""), "redo a"),
    (Redrive("a", ""), "redrive a"),
    (Resolve("a", int(Ruling.DONE), 0, None, b'{"rows":1}', "seen"), "resolve a as done: seen"),
    (Discard("a", "refunded"), "discard a: refunded"),
    (Expiry("ledger", TOKEN, [4, 5]), "deadline of ledger: 4, 5"),
    (Uncertain("mail", TOKEN, [4, 5], True), "possibly executed at mail: 4, 5"),
    (Definitions(1, [("bank", "pay", OnEnd("shop", "settle"))]), "definitions of on_end: bank.pay -> shop.settle"),
    (Enqueue(), "enqueue: the next follow-up takes this index"),
    (Place(3, (0, 0), Enqueued(5, 0, 3, 1, "a", "bank", "pay", "", b"{}")), "place a of entry 5: bank pay"),
    (Place(3, (5, 0), Enqueued(6, 0, 3, 1, "a", cancels=True)), "place a of entry 6: cancellation"),
    (Late([LateRow("a", 4, 1, b'"sent"'), LateRow("b", 5, 2, b'"cut of')]), "late success of a, b"),
    (Dismiss("a", "refunded"), "dismiss-contradiction a: refunded"),
    (LostEnding("a", b"\xff", 1, CommandState.DEAD, "", False, False), "lost-ending a: dead before the restore"),
    (Tick(), "tick: advances cluster time"),
    (Retention(3_600_000_000_000, 1000), "retention: 1h or 1,000 finished commands"),
    (Retention(), "retention: unlimited"),
]


def test_every_kind_of_entry_is_covered() -> None:
    assert {type(entry) for entry, _ in SHOWN} | {Many, Replace} == set(get_args(OutboxEntry))


def test_a_replacement_shows_its_command_and_what_it_replaces() -> None:
    replace = Replace(encode(Command("a~r1", "ledger", "credit", "", b"7")), "a", False, 1)
    row = entry_json(Entry(7, 3, int(EntryKind.OUTBOX), 1, encode(replace)))
    assert summary(row) == "replace a by a~r1: ledger credit"
    assert row["content"]["payload"] == 7


@pytest.mark.parametrize(("ids", "named"), [("abc", "a, b, c"), ("abcde", "a, b, c and 2 more")])
def test_an_entry_for_many_commands_shows_its_request_once(ids: str, named: str) -> None:
    row = entry_json(Entry(7, 3, int(EntryKind.OUTBOX), 1, encode(Many.of(Discard("", "refunded"), list(ids)))))
    assert summary(row) == f"discard {named}: refunded"
    assert row["content"] == {"type": "many", "request": {"type": "discard", "note": "refunded"}, "ids": list(ids)}


@pytest.mark.parametrize(("entry", "line"), SHOWN, ids=[type(entry).__name__ for entry, _ in SHOWN])
def test_an_entry_has_a_summary_and_a_full_form(entry: OutboxEntry, line: str) -> None:
    row = entry_json(Entry(7, 3, int(EntryKind.OUTBOX), 1, encode(entry)))
    assert summary(row) == line
    content = json.loads(json.dumps(row["content"]))
    assert content.pop("type") == line.partition(" ")[0].rstrip(":") or isinstance(entry, Expiry | Uncertain)
    assert len(content) == len(entry)


def test_a_command_with_metadata_has_the_type_of_any_other_command() -> None:
    command = with_metadata(Command("a", "ledger", "credit", "", b"{}"), {"tenant": "t1"})
    row = entry_json(Entry(7, 3, int(EntryKind.OUTBOX), 1, encode(command)))
    assert (row["content"]["type"], row["content"]["metadata"]) == ("command", {"tenant": "t1"})
    assert summary(row) == "command a: ledger credit"


@pytest.mark.parametrize(
    ("words", "shown"),
    [
        ({}, ("source app disagrees with the log (stamp 1 before 2)", "fencepost status")),
        ({"message": "stored", "remedy": "too"}, ("stored", "too")),
    ],
)
def test_a_disagreement_has_a_message_and_a_remedy_at_every_level(words: dict, shown: tuple[str, str]) -> None:
    found = {"loss": "database", "evidence": "stamp 1 before 2", "incarnation": 1, "index": 5, **words}
    change = {"type": "counterpart", "key": "source app", "term": 3, "record": {"disagreements": [found]}}
    row = entry_json(Entry(7, 3, int(EntryKind.CLUSTER), 1, json.dumps(change).encode()))
    (found,) = row["content"]["record"]["disagreements"]
    assert (found["message"], found["remedy"]) == shown


VERDICTS = [
    (v.Admitted(2, tuple(range(500)), "3.40.1", 1, True), "admitted: version 2, SQLite 3.40.1, rules 1, with votes"),
    (v.Settled(4, 999, pack(4, dict.fromkeys(range(5, 505), 1)), "b", True), "settled through entry 999, marks: 500"),
    (v.Abandoned(5, "KeyError: 'a'"), "abandoned entry 5: KeyError: 'a'"),
    (v.Abandoned(5, "", 2), "abandoned entry 5, the migration to version 2: listed in skip_entries"),
    (v.Split("entry 5 differs"), "split: entry 5 differs"),
    (v.Keep("n2"), "keep the state of n2"),
    (v.Dismiss(5), "dismiss the findings through entry 5"),
    (v.AllowVersion(3), "allow machine version 3"),
    (v.Shrink(), "shrink the files"),
    (v.Scan(), "scan of the schema"),
    (v.Scan("seats", bytes(2000)), "scan of seats"),
    (v.Scanned(False), "scanned all rows, without a majority"),
]


def test_every_verdict_is_shown_briefly() -> None:
    assert {type(verdict) for verdict, _ in VERDICTS} == set(get_args(v.Verdict))
    for verdict, line in VERDICTS:
        row = entry_json(Entry(7, 3, int(EntryKind.CLUSTER), 1, encode_change(verdict)))
        assert summary(row) == line
        assert len(json.dumps(row["content"])) < 150


@pytest.mark.parametrize(("origin", "shown"), [("", ""), ("ending-0a", " from ending-0a")])
def test_a_delivered_ending_is_named(origin: str, shown: str) -> None:
    data = encode_envelope(Delivery("pay-1/end", None, b"\x01", 3, 5, [], "settle", origin))
    row = entry_json(Entry(7, 3, int(EntryKind.EMBEDDED), 1, data))
    assert summary(row) == f"embedded, {len(data)} bytes: ending pay-1/end{shown}"


class Book(msgspec.Struct, tag=True):
    guest: str


@pytest.mark.parametrize(
    ("name", "command", "kind", "shown"),
    [
        ("b-1", msgspec.msgpack.encode(Book("ada")), "Book", ": kind Book, id b-1"),
        ("", msgspec.msgpack.encode({"type": 0}), "0", ": kind 0"),
        ("", msgspec.msgpack.encode({"type": "x" * 999}), "x" * KIND_LENGTH_MAX, ": kind " + "x" * KIND_LENGTH_MAX),
        ("b-1", msgspec.msgpack.encode(("ada", 7)), None, ": id b-1"),
        ("", msgspec.msgpack.encode({"type": ["ada"]}), None, ""),
        ("", b"\x81\xa4type\xa1\xff", None, ""),
        ("", b"\x81\xa1a" + b"\x91" * 100_000, None, ""),
    ],
    ids=["tagged", "number", "long", "tuple", "no tag", "no text", "deep"],
)
def test_a_proposal_shows_its_id_and_kind_but_no_value(name: str, command: bytes, kind: str | None, shown: str) -> None:
    data = encode_envelope(Envelope(name, None, command))
    row = entry_json(Entry(7, 3, int(EntryKind.EMBEDDED), 1, data))
    assert (row["content"]["id"], row["content"]["kind"]) == (name or None, kind)
    assert summary(row) == f"embedded, {len(data)} bytes{shown}"
