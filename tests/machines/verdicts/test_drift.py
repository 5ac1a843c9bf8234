"""What a split replica finds out about its own outcomes and tables."""

from fencepost.machines.applying.marks import as_told, mark_of
from fencepost.machines.verdicts.drift import DriftWatch
from fencepost.machines.verdicts.standing import Standing
from fencepost.outbox.health.node_facts import Drift
from fencepost.raft.node.apply.verdicts import MachineRecord, Scan

X, Y = mark_of(True, 1, b"", ()), mark_of(True, 2, b"", ())
SAME, OTHER, UNTOLD, FORGOTTEN = (X, as_told(X)), (Y, as_told(X)), (X, 0), (0, as_told(X))
"""Each is the node's own mark, and the one whose result the caller was told."""


class File:
    def __init__(self):
        self.standing, self.stored = Standing(), []

    def store(self, drift):
        self.stored.append(drift)


def watch_after(*outcomes):
    watch = DriftWatch(file := File())
    for index, marks in enumerate(outcomes, 1):
        watch.compare(index, *marks, None)
    return watch, file


def test_outcomes_are_counted_once_as_different_or_unknown():
    watch, _ = watch_after(SAME, OTHER, UNTOLD, FORGOTTEN, OTHER)
    watch.compare(5, *OTHER, None)
    assert watch.drift == Drift(since=1, through=5, count=2, first=2, unknown=2)


def test_the_counts_are_stored_at_first_and_then_whenever_the_differences_have_doubled():
    _, file = watch_after(SAME, SAME, OTHER, SAME, OTHER, OTHER, OTHER, UNTOLD, UNTOLD)
    assert [each.through for each in file.stored] == [1, 3, 5, 7, 8]


def test_only_a_whole_pass_that_has_ended_gives_hashes():
    watch, _ = watch_after()
    watch.compare(10, X, 0, Scan())
    assert watch.tables(MachineRecord(pass_index=10)).index == 10
    assert watch.tables(MachineRecord(pass_index=10, scan=Scan())) is None
    assert watch.tables(MachineRecord(pass_index=5)) is None
    watch.compare(11, 0, 0, Scan("t"))  # The node has been restarted, and does not know this slice's hash.
    assert watch.tables(MachineRecord(pass_index=10)) is None


def test_a_replaced_state_starts_without_counts_and_hashes():
    watch, file = watch_after(OTHER)
    watch.compare(10, X, 0, Scan())
    watch.begin_after(12)
    assert (watch.drift, file.stored[-1]) == (Drift(through=12), Drift(through=12))
    assert watch.tables(MachineRecord(pass_index=10)) is None
