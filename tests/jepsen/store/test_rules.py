"""Each rule of the store's rig notices its violation."""

from collections import Counter

import pytest

from fencepost.jepsen.rigs.store.rules import check_coverage, check_state

FILE = {"counter": [(2,)], "journal": [(5, 0, 1), (6, 0, None), (7, 0, 2)]}
BEFORE, AFTER = {"index": 5, "count": 1, "version": 1}, {"index": 7, "count": 2, "version": 2}
SOUND = {"files": {"n1": FILE, "n2": FILE}, "applied": [AFTER, BEFORE], "migrated_at": {6}}


def test_sound_run_passes():
    assert not list(check_state(**SOUND))


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"files": {"n1": FILE, "n2": FILE | {"journal": []}}}, "differ in journal"),
        ({"files": {"n1": FILE | {"counter": [(3,)]}}}, "3 after 2 changes"),
        ({"applied": [BEFORE, AFTER | {"count": 1}]}, "one by one"),
        ({"migrated_at": {6, 7}}, "ran at [6, 7]"),
        ({"files": {"n1": FILE | {"journal": []}}, "migrated_at": set()}, "ran at []"),
        ({"applied": [BEFORE, AFTER | {"version": 1}]}, "from version 1 to 2"),
    ],
)
def test_violation_is_named(change, words):
    [sentence] = check_state(**SOUND | change)
    assert words in sentence


def test_run_with_few_operations_fails():
    assert "the run shows too little: 9 reads on n5" in check_coverage(Counter({"reads on n5": 9}))
