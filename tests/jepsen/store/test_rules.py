"""Each rule of the store's rig notices its violation."""

from collections import Counter

import pytest

from fencepost.jepsen.rigs.store.rules import check_coverage, check_migration, check_state

JOURNAL = [(5, 0, 1, 0.02), (6, 0, None, None), (7, 0, 2, 0.03)]
FILE = {"counter": [(2,)], "journal": JOURNAL}
BEFORE = {"index": 5, "count": 1, "version": 1, "value": 1, "price": 0.02}
AFTER = {"index": 7, "count": 2, "version": 2, "value": 2, "price": 0.03}


def violations(files=None, applied=(AFTER, BEFORE), migrated_at=(6,)):
    files = files or {"n1": FILE, "n2": FILE}
    return [*check_state(files, applied), *check_migration(files["n1"], applied, set(migrated_at))]


def test_sound_run_passes():
    assert not violations()


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"files": {"n1": FILE, "n2": FILE | {"journal": []}}}, "differ in journal"),
        ({"files": {"n1": FILE | {"counter": [(3,)]}}}, "3 after 2 changes"),
        ({"applied": [BEFORE, AFTER | {"count": 1}]}, "one by one"),
        ({"applied": [BEFORE, AFTER | {"price": 0.04}]}, "contradicts the answers"),
        ({"files": {"n1": FILE | {"journal": [*JOURNAL, (8, 0, 3, 0.05)]}}}, "contradicts the answers"),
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
