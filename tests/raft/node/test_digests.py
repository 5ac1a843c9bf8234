"""Nodes compare digests of their state. A node is "outvoted" if a majority agrees on a digest other than its own."""

from collections.abc import Iterable

from fencepost.raft.core.configuration import Configuration
from fencepost.raft.core.entry import Entry
from fencepost.raft.node.apply.digests import DigestLedger, DigestVerdict, Mismatch
from fencepost.raft.node.apply.machines import Applier

A, B, C = b"\x01aaaa", b"\x01bbbb", b"\x01cccc"
THREE = Configuration(("n1", "n2", "n3"))
TWO = Configuration(("n1", "n2"))


def verdicts(found: list[Mismatch]) -> list[tuple[DigestVerdict, tuple[str, ...]]]:
    return [(finding.verdict, finding.holders) for finding in found]


def test_equal_digests_are_agreed_on_once_a_majority_has_them() -> None:
    ledger = DigestLedger("n1")
    assert ledger.reached(1000, {2: A}, THREE) == []
    assert ledger.agreed_index == 0
    assert ledger.heard("n2", 1000, {2: A}) == []
    assert (ledger.agreed_index, ledger.differences) == (1000, 0)
    assert ledger.newest == (1000, {2: A})


def test_node_detects_that_a_majority_has_another_digest_in_any_arrival_order() -> None:
    for own_first in (False, True):
        ledger = DigestLedger("n1")
        found = [] if not own_first else ledger.reached(1000, {2: A}, THREE)
        found += ledger.heard("n2", 1000, {2: B})
        found += ledger.heard("n3", 1000, {2: B})
        found += [] if own_first else ledger.reached(1000, {2: A}, THREE)
        assert found[-1] == Mismatch(DigestVerdict.OUTVOTED, 1000, 2, A, B, ("n2", "n3"))


def test_single_differing_peer_does_not_prove_this_node_wrong() -> None:
    ledger = DigestLedger("n1")
    ledger.reached(1000, {2: A}, THREE)
    assert ledger.heard("n2", 1000, {2: A}) == []
    assert verdicts(ledger.heard("n3", 1000, {2: B})) == [(DigestVerdict.DIFFERS, ("n3",))]
    assert ledger.agreed_index == 1000


def test_no_node_is_proved_wrong_without_a_majority_for_one_digest() -> None:
    two = DigestLedger("n1")
    two.reached(1000, {2: A}, TWO)
    assert verdicts(two.heard("n2", 1000, {2: B})) == [(DigestVerdict.DIFFERS, ("n2",))]
    three = DigestLedger("n1")
    three.reached(1000, {2: A}, THREE)
    three.heard("n2", 1000, {2: B})
    assert verdicts(three.heard("n3", 1000, {2: C})) == [(DigestVerdict.DIFFERS, ("n3",))]
    assert three.differences == 2


def test_learners_digest_is_checked_but_does_not_count_toward_a_majority() -> None:
    configuration = Configuration(("n1", "n2", "n3"), learners=("n4",))
    learner = DigestLedger("n4")
    learner.reached(1000, {2: A}, configuration)
    learner.heard("n1", 1000, {2: B})
    assert verdicts(learner.heard("n2", 1000, {2: B})) == [(DigestVerdict.OUTVOTED, ("n1", "n2"))]
    voter = DigestLedger("n1")
    voter.reached(1000, {2: A}, configuration)
    voter.heard("n2", 1000, {2: B})
    assert verdicts(voter.heard("n4", 1000, {2: B})) == [(DigestVerdict.DIFFERS, ("n2", "n4"))]


def test_joint_configuration_needs_both_majorities_to_prove_a_digest_wrong() -> None:
    joint = Configuration(("n1", "n4", "n5"), outgoing=("n1", "n2", "n3"))
    ledger = DigestLedger("n1")
    ledger.reached(1000, {2: A}, joint)
    ledger.heard("n4", 1000, {2: B})
    assert verdicts(ledger.heard("n5", 1000, {2: B})) == [(DigestVerdict.DIFFERS, ("n4", "n5"))]
    ledger.heard("n2", 1000, {2: B})
    assert verdicts(ledger.heard("n3", 1000, {2: B})) == [(DigestVerdict.OUTVOTED, ("n2", "n3", "n4", "n5"))]


def test_digest_mismatch_is_reported_once_per_index() -> None:
    ledger = DigestLedger("n1")
    ledger.reached(1000, {2: A}, TWO)
    assert ledger.heard("n2", 1000, {2: B})
    assert ledger.heard("n2", 1000, {2: B}) == []
    assert ledger.reached(2000, {2: A}, TWO) == []
    assert ledger.heard("n2", 2000, {2: B})


def test_digests_of_another_version_or_of_a_state_machine_that_only_one_node_has_are_not_compared() -> None:
    ledger = DigestLedger("n1")
    ledger.reached(1000, {2: A, 3: A}, TWO)
    assert ledger.heard("n2", 1000, {2: b"\x02" + A[1:], 4: B}) == []
    assert ledger.agreed_index == 0


def test_digests_are_compared_separately_for_each_state_machine() -> None:
    ledger = DigestLedger("n1")
    ledger.reached(1000, {2: A, 3: A}, TWO)
    assert [finding.kind for finding in ledger.heard("n2", 1000, {2: A, 3: B})] == [3]


def test_lagging_node_compares_only_the_newest_digests() -> None:
    ledger = DigestLedger("n1", kept=3)
    for index in range(1000, 6000, 1000):
        ledger.heard("n2", index, {2: B})
        ledger.heard("n3", index, {2: B})
    assert ledger.reached(1000, {2: A}, THREE) == []
    assert verdicts(ledger.reached(4000, {2: A}, THREE)) == [(DigestVerdict.OUTVOTED, ("n2", "n3"))]
    assert (ledger.own(1000), ledger.own(4000)) == ({2: A}, {2: A})
    for index in range(5000, 9000, 1000):
        ledger.reached(index, {2: A}, THREE)
    assert ledger.own(4000) is None


def test_digests_from_before_a_restored_snapshot_are_dropped() -> None:
    ledger = DigestLedger("n1")
    ledger.reached(1000, {2: A}, THREE)
    ledger.heard("n2", 1000, {2: B})
    ledger.forget()
    assert ledger.heard("n3", 1000, {2: B}) == []
    assert ledger.newest is None
    assert ledger.reached(2000, {2: B}, THREE) == []


class Counter:
    """A state machine whose digest is the number of bytes that it has applied."""

    def __init__(self) -> None:
        self.bytes = 0

    def apply(self, entry: Entry) -> int:
        self.bytes += len(entry.data)
        return self.bytes

    def snapshot(self) -> list[bytes]:
        return []

    def restore(self, chunks: Iterable[bytes]) -> None: ...

    def state_digest(self) -> bytes:
        return b"\x01%d" % self.bytes


def test_digests_are_taken_at_fixed_indexes_for_any_batch_size() -> None:
    entries = [Entry(index, 1, 3, 0, b"x" * (index % 7)) for index in range(1, 101)]
    points = [(index, {3: b"\x01%d" % sum(each % 7 for each in range(1, index + 1))}) for index in range(10, 101, 10)]
    for batch in (1, 3, 7, 10, 35, 100):
        applier = Applier({3: Counter(), 4: NoDigest()}, point_entries=10)
        results = []
        for start in range(0, 100, batch):
            results += applier.apply(entries[start : start + batch])
        assert applier.take_points() == points
        assert applier.take_points() == []
        assert (len(results), results[-1], applier.last_applied) == (100, sum(len(each.data) for each in entries), 100)


class NoDigest:
    """An embedded state machine without a digest."""

    def apply(self, entry: Entry) -> None: ...

    def snapshot(self) -> list[bytes]:
        return []

    def restore(self, chunks: Iterable[bytes]) -> None: ...
