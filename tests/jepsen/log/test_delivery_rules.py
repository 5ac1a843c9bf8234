"""Each rule for the targets of deliveries rejects a history that breaks it, and accepts what faults may cause."""

from collections import Counter

import pytest

from fencepost.jepsen.rigs.log.deliveries.events import (
    Confirming,
    Looked,
    Projected,
    Rebuilt,
    Restored,
    Row,
    Settled,
    Stored,
    Taken,
)
from fencepost.jepsen.rigs.log.deliveries.rules import NEEDED, History, check_coverage

FIRST, SECOND, OTHER = Row(1, "x", "a", 1, "1-k"), Row(2, "y", "a", 2, "2-k"), Row(3, "z", "b", 1, "3-k")
ROWS = [FIRST, SECOND, OTHER]
NEW = Row(3, "new", "a", 3, "3-n")


def stored(*rows):
    return [Stored(row.offset, row.name, row.stream, row.key) for row in rows]


def taken(*rows, by="hook", round_=""):
    return [Taken(by, f"{by}:{row.key}{round_}", row) for row in rows]


def settled(*rows, last=3):
    return [Settled(last, list(rows))]


LOG, PART, END = stored(*ROWS), taken(OTHER, by="part"), settled(*ROWS)
DELIVERED = LOG + taken(*ROWS) + PART
RESTORED = [*DELIVERED, *END, Restored(2)]
CONFIRMED = [*RESTORED, Confirming("hook")]
NEW_END = settled(FIRST, SECOND, NEW)
PASSED = {"projection": 3, "hook": 2, "part": 3}

BROKEN = {
    "offset 1 was given to x and to w": [*LOG, Stored(1, "w", "a", "")],
    "its writers were given 2 offsets": [*stored(FIRST, OTHER), *END],
    "the projection has None where the log has offset 2": DELIVERED + settled(FIRST, OTHER),
    "the projection has offset 2 (y) where the log has offset 1": DELIVERED + settled(SECOND, FIRST, OTHER),
    "the projection has offset 3 (z) where the log has None": DELIVERED + settled(*ROWS, OTHER),
    "the projection has offset 1 (x) where the log has offset 2": [*DELIVERED, Projected([FIRST, FIRST]), *END],
    "a target got Row(offset=2, name='y', stream='a', version=1": DELIVERED
    + settled(FIRST, SECOND._replace(version=1), OTHER),
    "key='other'), but the log has": DELIVERED + settled(FIRST._replace(key="other"), SECOND, OTHER),
    "hook never delivered offset 2": LOG + taken(FIRST, OTHER) + PART + END,
    "part never delivered offset 3": LOG + taken(*ROWS) + END,
    "hook delivered offset 1 of stream 'a' after 2": LOG + taken(SECOND, FIRST, OTHER) + PART + END,
    "lacks its prefix": DELIVERED + taken(FIRST, by="part") + END,
    "offset 1 (x) under 2 ids, with 0": [*DELIVERED, Rebuilt("hook", 2, 3), *taken(*ROWS, round_=":1"), *END],
    "offset 3 (z) under 2 ids, with 0": [*DELIVERED, Rebuilt("part", 1, 3), *taken(OTHER, round_=":1"), *END],
    "did not deliver offset 3 (z) again": [*DELIVERED, Rebuilt("hook", 2, 3), *taken(SECOND, round_=":1"), *END],
    "begins at 4, although hook has passed only 2": [Looked(4, PASSED)],
    "begins at 2, although part has passed only 0": [Looked(2, {"projection": 3, "hook": 3})],
    "delivered new after the restore, without a confirmation": RESTORED + taken(NEW),
    "the projection has offset 3 (z) where": CONFIRMED + stored(NEW) + taken(NEW) + settled(*ROWS, NEW),
    "a target got Row(offset=3, name='z'": CONFIRMED + stored(NEW) + taken(NEW, OTHER) + NEW_END,
    "offset 2 (y) under 2 ids": CONFIRMED + stored(NEW) + taken(SECOND, NEW, round_=":1") + NEW_END,
    "z and new have the same key": CONFIRMED + stored(same := NEW._replace(key="3-k")) + settled(FIRST, SECOND, same),
    "the status says: stalled": [*DELIVERED, Settled(3, ROWS, ["stalled"])],
}
SOUND = {
    "streams in any order": LOG + taken(OTHER, FIRST, SECOND) + PART + settled(FIRST, OTHER, SECOND),
    "targets ahead of the writers": [*taken(*ROWS), *PART, Projected([OTHER]), *LOG, *END],
    "a key that its writer has missed": [*stored(FIRST._replace(key=""), SECOND, OTHER), *taken(*ROWS), *PART, *END],
    "a truncation up to the slowest delivery": [Looked(3, PASSED)],
    "a late request of the round before a rebuild": [
        *LOG,
        *PART,
        Rebuilt("hook", 1, 3),
        *taken(*ROWS, round_=":1"),
        *taken(FIRST),
        *END,
    ],
    "a new record at a lost offset": CONFIRMED + stored(NEW) + taken(NEW) + NEW_END,
}


def violations(events):
    history = History()
    for event in events:
        history.add(event)
    return history.violations


@pytest.mark.parametrize("sentence", BROKEN)
def test_broken_history_is_rejected(sentence):
    assert sentence in "\n".join(violations(BROKEN[sentence]))


@pytest.mark.parametrize("name", SOUND)
def test_sound_history_is_accepted(name):
    assert violations(SOUND[name]) == []


def test_run_that_shows_too_little_is_rejected():
    assert list(check_coverage(Counter([*NEEDED, "kill"]), ["kill"])) == []
    assert len(list(check_coverage(Counter(NEEDED[1:]), ["kill"]))) == 2
