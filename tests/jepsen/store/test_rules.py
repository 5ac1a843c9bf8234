"""Each rule of the store's rig notices its violation."""

from collections import Counter

import pytest

from fencepost.jepsen.rigs.store.rules import check_coverage, check_migration, check_state

JOURNAL = [(5, "s", 1, 0.02), (6, "t", None, None), (7, "u", 2, 0.03)]
FILE = {"counter": [(2,)], "journal": JOURNAL}
BEFORE = {"index": 5, "count": 1, "version": 1, "value": 1, "price": 0.02, "stamp": "s", "entry": 5}
AFTER = {"index": 7, "count": 2, "version": 2, "value": 2, "price": 0.03, "stamp": "u", "entry": 7}


def violations(files=None, applied=(AFTER, BEFORE), migrated_at=(6,), **mode):
    files = files or {"n1": FILE, "n2": FILE}
    return [*check_state(files, applied, **mode), *check_migration(files["n1"], applied, set(migrated_at), **mode)]


def test_sound_run_passes():
    assert not violations()


def test_leader_may_run_ahead_of_its_entries_and_run_a_migration_again():
    assert not violations(applied=[BEFORE, AFTER | {"entry": 9}], migrated_at={4, 6}, on_leader=True)


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"files": {"n1": FILE, "n2": FILE | {"journal": []}}}, "differ in journal"),
        ({"files": {"n1": FILE | {"counter": [(3,)]}}}, "3 after 2 changes"),
        ({"applied": [BEFORE, AFTER | {"count": 1}]}, "one by one"),
        ({"applied": [BEFORE, AFTER | {"price": 0.04}]}, "contradicts the answers"),
        ({"files": {"n1": FILE | {"journal": [*JOURNAL, (8, "v", 3, 0.05)]}}}, "contradicts the answers"),
        ({"applied": [BEFORE, AFTER | {"stamp": "of another run"}]}, "contradicts the answers"),
        ({"applied": [BEFORE, AFTER | {"entry": 9}]}, "do not fit"),
        ({"applied": [BEFORE, AFTER | {"entry": 6}], "on_leader": True}, "do not fit"),
        ({"applied": [BEFORE | {"entry": 8}, AFTER], "on_leader": True}, "do not fit"),
        ({"migrated_at": {4}, "on_leader": True}, "ran at [4]"),
        ({"migrated_at": {6, 7}}, "ran at [6, 7]"),
        ({"files": {"n1": FILE | {"journal": JOURNAL[::2]}}, "migrated_at": set()}, "ran at []"),
        ({"applied": [BEFORE, AFTER | {"version": 1}]}, "from version 1 to 2"),
    ],
)
def test_violation_is_named(change, words):
    [sentence] = violations(**change)
    assert words in sentence


def test_run_with_few_operations_fails():
    assert "the run shows too little: 9 reads on n5" in check_coverage(Counter({"reads on n5": 9}))
