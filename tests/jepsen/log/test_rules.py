"""Each rule for the users of a log rejects a history that breaks it, and accepts what faults may cause."""

from collections import Counter
from contextlib import closing

import pytest

from fencepost.jepsen.rigs.log.events import (
    Answered,
    Appending,
    Failed,
    Gone,
    Got,
    Journal,
    ReadAll,
    Reading,
    Saved,
    Saving,
    Truncated,
    Truncating,
)
from fencepost.jepsen.rigs.log.rules import NEEDED, History, check_coverage


def call(name, records=1, expected=None, user="n1"):
    return [Appending(user, name, records, True, expected)]


def answer(name, result, offset=0, user="n1"):
    return [Answered(user, name, result, offset)]


def appended(name, offset, **options):
    return call(name, **options) + answer(name, "appended", offset)


def read(*data, start=1, reader="r", cursor="", time_ns=7):
    asked = Reading("n2", reader, 0 if cursor else start, cursor)
    return [asked, *(Got("n2", reader, offset, time_ns, each) for offset, each in enumerate(data, start))]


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

BROKEN = {
    "got offset 3 instead of 2": [*THREE, *read("a/0"), Got("n2", "r", 3, 7, "a/2")],
    "got offset 1 instead of 2": [*THREE, *read("a/0"), Got("n2", "r", 1, 7, "a/0")],
    "is both (7, 'a/0') and (7, 'b/0')": call("a") + call("b") + read("a/0") + read("b/0", reader="s"),
    "is both (7, 'a/0') and (8, 'a/0')": call("a") + read("a/0") + read("a/0", reader="s", time_ns=8),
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
}

ALLOWED = {
    "an unknown append is missing": call("a") + answer("a", "unknown") + appended("b", 1) + read("b/0"),
    "an unknown append comes late": call("a") + answer("a", "unknown") + appended("b", 1) + read("b/0", "a/0"),
    "the caller is killed": call("a") + read("a/0"),
    "only the repeat is refused": call("a") * 2 + answer("a", "unknown") + answer("a", "refused") + read("a/0"),
    "a repeat gets its first offset": appended("a", 1) + appended("b", 2) + appended("a", 1),
    "loops differ": call("a") + call("b", user="n2") + answer("a", "appended", 2) + answer("b", "appended", 1, "n2"),
    "an unanswered save counts": [*THREE, *saved(1), Saving("n1", "c", 2), *read("a/2", start=3, cursor="c")],
    "an unanswered truncation counts": [Truncating("n1", 3), *read(), Gone("n2", "r", 3)],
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
    [violation] = history_of(THREE).violations(last=2)
    assert "beyond the log's end" in violation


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
