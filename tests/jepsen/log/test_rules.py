"""Each rule for the users of a log rejects a history that breaks it, and accepts what faults may cause."""

from collections import Counter
from contextlib import closing

import pytest
from msgspec.structs import replace

from fencepost.jepsen.rigs.log.events import (
    Answered,
    Appending,
    BackingUp,
    Confirmed,
    Confirming,
    Failed,
    Gone,
    Got,
    Journal,
    Measured,
    ReadAll,
    Reading,
    Restored,
    Rewound,
    Saved,
    Saving,
    Selecting,
    Truncated,
    Truncating,
)
from fencepost.jepsen.rigs.log.rules import NEEDED, History, check_coverage, is_explained


def call(name, records=1, expected=None, user="n1", streams="", **versions):
    return [Appending(user, name, records, True, expected, tuple(streams), versions)]


def answer(name, result, offset=0, user="n1"):
    return [Answered(user, name, result, offset)]


def appended(name, offset, **options):
    return call(name, **options) + answer(name, "appended", offset)


def read(*data, start=1, reader="r", cursor="", time_ns=7):
    asked = Reading("n2", reader, 0 if cursor else start, cursor)
    return [asked, *(got(offset, each, reader, time_ns) for offset, each in enumerate(data, start))]


def got(offset, data, reader="r", time_ns=7, stream="", version=0):
    return Got("n2", reader, offset, time_ns, data, f"{offset}-{time_ns}", stream, version)


def streamed(*places):
    """A read of the append ``a``. Each record is given as its stream and version, and has its offset as its time."""
    return [*read(), *(got(at + 1, f"a/{at}", "r", at + 1, each[0], int(each[1])) for at, each in enumerate(places))]


def selected(*offsets, stream="x", last=None, **options):
    """A read of ``MIXED`` that returns these offsets."""
    records = [replace(MIXED[2 + offset], reader="q") for offset in offsets]
    return [Selecting("n2", "q", stream, **options), *records, last or ReadAll("n2", "q")]


def conflict(name, stream, version):
    return [Answered("n1", name, "conflict", 0, stream, version)]


def measured(version):
    return [Selecting("n2", "m", "x"), Measured("n2", "m", version)]


def restored(last, first=1, **cursors):
    return [Restored("n1", first, last, cursors)]


def rewound(call="follow"):
    return [*(read(cursor="c") if call == "follow" else saved(1)[:1]), refusal(call)]


def refusal(call):
    return Rewound("n2", "c", call, "r") if call == "follow" else Rewound("n1", "c", call)


def saved(offset, stands=None):
    return [Saving("n1", "c", offset), Saved("n1", "c", offset, offset if stands is None else stands)]


def truncated(before, first):
    return [Truncating("n1", before), Truncated("n1", before, first)]


def history_of(events):
    history = History()
    for event in events:
        history.add(event)
    return history


THREE = appended("a", 3, records=3)
MIXED = appended("a", 4, records=4, streams="xyxx") + streamed("x1", "y1", "x2", "x3")
BACKED_UP = [*appended("a", 1), *saved(1), BackingUp("n1"), *appended("b", 2), *read("a/0", "b/0")]
RESTORED = BACKED_UP + restored(1, c=1)
CONFIRMED = [*RESTORED, Confirming("n1", "c"), Confirmed("n1", "c", 1)]

BROKEN = {
    "got offset 3 instead of 2": [*THREE, *read("a/0"), got(3, "a/2")],
    "got offset 1 instead of 2": [*THREE, *read("a/0"), got(1, "a/0")],
    "and (7, 'b/0',": call("a") + call("b") + read("a/0") + read("b/0", reader="s"),
    "and (8, 'a/0',": call("a") + read("a/0") + read("a/0", reader="s", time_ns=8),
    "nobody appended": read("a/0"),
    "more than once": call("a") + answer("a", "unknown") + read("a/0", "a/0"),
    "holds 'b/0' instead of 'a/0'": call("b") + appended("a", 1) + read("b/0"),
    "holds 'b/0' instead of 'a/1'": call("a", records=2) + call("b") + read("a/0", "b/0"),
    "disagree on where it begins: [1, 2]": appended("a", 1) + appended("a", 2),
    "disagree on where it begins: [0, 2]": call("a", records=2) + read("a/1", "a/0"),
    "a was refused": call("a") + answer("a", "refused") + read("a/0"),
    "b was refused": call("b", expected=1) + answer("b", "conflict") + read("b/0", start=2),
    "c was refused": call("c", expected=0) * 2 + answer("c", "conflict", 1) + read("c/0"),
    "expected 0, but is at offset 2": appended("a", 2, expected=0),
    "false conflict with offset 4": call("a", expected=4) + answer("a", "conflict", 4),
    "false conflict with offset 2": THREE + call("b", expected=3) + answer("b", "conflict", 2),
    "3 was known before its call": THREE + call("b", user="n2") + answer("b", "appended", 2, user="n2"),
    "b has overtaken a": call("a") + call("b") + answer("a", "appended", 2) + answer("b", "appended", 1),
    "ended before offset 3": [*THREE, *read("a/0", "a/1"), ReadAll("n2", "r")],
    "resumed at 2, but cursor c was saved at 2": THREE + saved(1) + saved(2) + read("a/1", start=2, cursor="c"),
    "resumed at 3, but cursor c was saved at 1": THREE + saved(1) + read("a/2", start=3, cursor="c"),
    "stands at 1 after a save of 2": saved(1) + saved(2, stands=1),
    "stands at 3 after a save of 2": saved(2, stands=3),
    "begins at 3 after a truncation before 2": truncated(2, 3),
    "begins at 1 after a truncation before 2": truncated(2, 1),
    "told that the log begins at 3": [*truncated(2, 2), *read(), Gone("n2", "r", 3)],
    "told that the log begins at 2": [*truncated(2, 2), *read(start=2), Gone("n2", "r", 2)],
    "which had been truncated": THREE + truncated(2, 2) + read("a/0"),
    "n1 failed": [Failed("n1", "LogRewound")],
    "has version 3 of stream 'x' instead of 2": call("a", records=2, streams="xx") + streamed("x1", "x3"),
    "has version 1 of stream 'x' instead of 2": call("a", records=2, streams="xx") + streamed("x1", "x1"),
    "is in stream 'x', but a gave it to 'y'": call("a", records=2, streams="xy") + streamed("x1", "x2"),
    "a and b have both won version 1 of x": appended("a", 1, streams="x", x=0) + appended("b", 2, streams="x", x=0),
    "expected version 0 of y, but took effect at version 1": MIXED + appended("b", 5, streams="x", x=3, y=0),
    "false conflict with version 3": MIXED + call("b", x=3) + conflict("b", "x", 3),
    "false conflict with version 1": MIXED + call("b", x=3) + conflict("b", "y", 1),
    "x has version 2, although 3 was known": MIXED + call("b", x=3) + conflict("b", "x", 2),
    "x has version 0, although 3 was known": MIXED + truncated(5, 5) + measured(0),
    "x has version 1, before anybody had appended that": call("b", x=0) + conflict("b", "x", 1) + MIXED,
    "d was refused": call("d", x=0) * 2 + conflict("d", "x", 1) + read("d/0"),
    "[1, 4] instead of [1, 3, 4]": MIXED + selected(1, 4),
    "[1, 3] instead of [1, 3, 4]": MIXED + selected(1, 3),
    "[3, 4] instead of [1, 3, 4]": MIXED + selected(3, 4),
    "[1, 2] instead of [1, 3]": MIXED + selected(1, 2, limit=2),
    "[3, 4] instead of [3]": MIXED + selected(3, 4, start=2, end=2),
    "[3, 1] instead of [4, 3]": MIXED + selected(3, 1, backwards=True, limit=2),
    "[4] instead of [3, 4]": MIXED + selected(4, stream="", since_ns=3),
    "[] instead of [1, 3, 4]": MIXED + truncated(5, 5) + selected(start=1, since_ns=1),
    "[1, 3, 4] instead of [3, 4]": MIXED + saved(2) + selected(1, 3, 4, cursor="c"),
    "q got offset 1, which had been truncated": MIXED + truncated(2, 2) + selected(1, 3, 4, start=1),
    "its records begin at 3": MIXED + truncated(3, 3) + selected(start=1, last=Gone("n2", "q", 3)),
    "its records begin at 2": MIXED + truncated(3, 3) + selected(last=Gone("n2", "q", 2)),
    "the key '1-7' of offset 1": [*THREE, *read("a/0"), replace(got(2, "a/1"), key="1-7")],
    "and (7, 'a/0', 'new'": [*RESTORED, *read(), replace(got(1, "a/0"), key="new")],
    "the key '2-7' of a lost record": RESTORED + appended("c", 2) + read("c/0", start=2),
    "last=0, cursors={'c': 1}) lacks what was known": BACKED_UP + restored(0, c=1),
    "last=1, cursors={}) lacks what was known": BACKED_UP + restored(1),
    "a state that the old one never had": BACKED_UP + restored(1, first=2, c=1),
    "only a part of a": MIXED + restored(2),
    "nobody appended 'b/0'": RESTORED + read("b/0", start=2, time_ns=8),
    "e was refused": call("e") + answer("e", "refused") + read("e/0") + restored(0),
    "a disagree on where it begins: [1, 2]": RESTORED + appended("a", 2),
    "followed the restored cursor": RESTORED + call("c") + read("c/0", start=2, cursor="c", time_ns=8),
    "saved the restored cursor": RESTORED + saved(1),
    "stands at 2 after its confirmation": [*RESTORED, Confirmed("n1", "c", 2)],
    "call='follow', reader='r') is not explained": CONFIRMED + rewound(),
    "call='offset', reader='') is not explained": BACKED_UP + rewound("offset"),
}

ALLOWED = {
    "an unknown append is missing": call("a") + answer("a", "unknown") + appended("b", 1) + read("b/0"),
    "an unknown append comes late": call("a") + answer("a", "unknown") + appended("b", 1) + read("b/0", "a/0"),
    "the caller is killed": call("a") + read("a/0"),
    "only the repeat is refused": call("a") * 2 + answer("a", "unknown") + answer("a", "refused") + read("a/0"),
    "a repeat gets its first offset": appended("a", 1) + appended("b", 2) + appended("a", 1),
    "a retry finds what it expects": call("a", expected=1) + appended("b", 1) + answer("a", "appended", 2),
    "loops differ": call("a") + call("b", user="n2") + answer("a", "appended", 2) + answer("b", "appended", 1, "n2"),
    "an unanswered save counts": [*THREE, *saved(1), Saving("n1", "c", 2), *read("a/2", start=3, cursor="c")],
    "an unanswered truncation counts": [Truncating("n1", 3), *read(), Gone("n2", "r", 3)],
    "a stream is read in part": MIXED + selected(4, 3, start=2, since_ns=2, backwards=True),
    "a stream begins with what is left": MIXED + truncated(3, 3) + selected(3, 4) + measured(3),
    "a version is truncated": MIXED + truncated(3, 3) + selected(start=1, last=Gone("n2", "q", 2)),
    "a conflict is true": MIXED + call("b", x=2) + conflict("b", "x", 3),
    "a lost append is repeated": RESTORED + appended("c", 2) + appended("b", 3) + appended("a", 1),
    "a lost version is won again": appended("a", 1, streams="x", x=0)
    + restored(0)
    + appended("b", 1, streams="x", x=0),
    "a restored cursor refuses": RESTORED + rewound() + rewound("record") + rewound("offset"),
    "a refusal arrives late": [*RESTORED, *read(cursor="c"), *CONFIRMED[-2:], refusal("follow")],
    "a confirmed cursor goes on": CONFIRMED + call("c") + read("c/0", start=2, cursor="c", time_ns=8) + saved(2),
}


@pytest.mark.parametrize("words", BROKEN)
def test_broken_rule_is_named(words):
    assert words in "\n".join(history_of(BROKEN[words]).violations())


@pytest.mark.parametrize("name", ALLOWED)
def test_what_a_fault_may_cause_is_accepted(name):
    assert history_of(ALLOWED[name]).violations() == []


def test_each_consumer_must_get_the_whole_log():
    history = history_of(THREE + read("a/0", "a/1", "a/2", cursor="c") + read("a/0", reader="s", cursor="d"))
    assert history.violations(["c"], last=3) == []
    assert history.violations(["c", "d"], last=3) == ["consumer d never got offset 2"]


def test_acknowledged_record_must_be_in_the_log_at_the_end():
    [violation] = history_of(THREE).violations(last=0)
    assert "beyond the log's end" in violation


def test_consumer_must_get_the_new_records_that_have_the_offsets_of_lost_ones():
    history = history_of(BACKED_UP + read("a/0", "b/0", cursor="d") + restored(1, c=1) + appended("c", 2))
    assert history.violations(["d"], last=2) == ["consumer d never got offset 1"]


def test_append_must_not_end_beyond_the_log():
    history = history_of(call("a", records=2, streams="xy") + streamed("x1"))
    assert history.violations(last=1) == ["the log ends in the middle of a"]


def test_reported_version_must_be_reached_by_the_end():
    [violation] = history_of(MIXED + measured(4)).violations(last=4)
    assert "never reached" in violation


@pytest.mark.parametrize(
    ("reason", "expected"),
    [
        ("the state of Log(n1.state) is missing; this node waits for a copy from a leader that has it", True),
        ("the state of Log(n2.state) is missing; this node waits for a copy from a leader that has it", False),
        ("its state differs: other rows; this node waits for a copy of the state", False),
    ],
)
def test_node_may_wait_for_a_copy_only_if_its_file_was_deleted(reason, expected):
    assert is_explained({"reason": reason}, ["n1.state"]) == expected


def test_node_may_report_only_what_a_restore_or_a_rebuild_causes():
    explained = [{"cause": "restored"}, {"state": "in-doubt", "cancel_requested": True}]
    others = [{"cause": "lost-records"}, {"state": "dead"}, {"state": "in-doubt"}]
    assert [is_explained(each, []) for each in explained + others] == [True] * 2 + [False] * 3


@pytest.mark.parametrize("lacking", ["whole snapshots", "freeze", "appends on n1"])
def test_run_that_shows_too_little_fails(lacking):
    counts = Counter([*NEEDED, "freeze", "appends on n1"]) - Counter([lacking])
    assert list(check_coverage(counts, ["freeze"], ["n1"])) == [f"the run shows too little: no {lacking}"]


def test_journal_loses_only_the_event_that_a_kill_cut_short(tmp_path):
    with closing(Journal(tmp_path)) as journal, (tmp_path / "events.jsonl").open("ab", buffering=0) as killed:
        journal.write(THREE[0])
        killed.write(b'\n{"type":"Got","us')
        assert list(journal.read_on()) == THREE[:1]
        journal.write(THREE[1])
        assert list(journal.read_on()) == THREE[1:]
