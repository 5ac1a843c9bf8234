"""When the leader appends the slices of a scan, and which scans confirm the copies."""

from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from fencepost.api.machine import GetMachine
from fencepost.machines.verdicts.messages import Report
from fencepost.machines.verdicts.parts import Shared
from fencepost.machines.verdicts.scans import LAGGARD_WAIT_NS, SCAN_EVERY_NS, SLICE_EVERY_NS, Scans
from fencepost.raft.core.configuration import Configuration
from fencepost.raft.node.apply.verdicts import Admitted, MachineRecord, Scan, Scanned

from ..disk.support import pass_time, simulated
from .support import Stores, corrected

ORIGINAL = Report(30, 30, 30, {}, 30)
COPY = ORIGINAL._replace(copied_at=15)
ADMITTED = Admitted(1, (), "", 1, votes=True)
LATEST, NEXT = Scan("t", b"1"), Scan("t", b"2")
SCANNING = MachineRecord(ADMITTED, scan=LATEST, scan_index=30, pass_index=20, compared_index=10)


class Leader:
    """Plays all that ``Scans`` works with. Unless a test changes that, a pass is under way and has a next slice."""

    def __init__(self, reports=(ORIGINAL,) * 3, **record):
        self.record, self.appended, self.boot, self.now = replace(SCANNING, **record), [], 1, 0
        self.reported = {node: each for node, each in zip("abc", reports, strict=True) if each}
        self.raft = self.applier = self.condition = self
        self.configuration, self.peers = Configuration(("a", "b", "c")), ["b", "c"]
        self.applied, self.last_applied, self.reason, self.next_scan = True, 30, "", (30, ("t", b"2"))
        self.is_ready, self.awaits_scan, self.scan_misses_edit = True, False, False
        members = SimpleNamespace(voters=lambda: "abc", boot_of=lambda node: self.boot)
        self.scans = Scans(Shared(self, self, self, members, None), self, self)
        self.scans._recorder = self

    def reports(self):
        return self.reported

    def cluster_time_ns(self):
        return self.now

    def append(self, verdict, urgent=True):
        self.appended.append(verdict)

    def turn(self, after_ns=SLICE_EVERY_NS, **changes):
        """The verdicts that one turn of the loop appends."""
        vars(self).update(changes, appended=[], now=self.now + after_ns)
        self.scans.before_turn_ends(self.now)
        return self.appended


@pytest.mark.parametrize(
    ("reports", "confirms"),
    [
        ((ORIGINAL, ORIGINAL, None), True),
        ((ORIGINAL, COPY, None), False),
        ((ORIGINAL, COPY._replace(copied_at=9), None), True),
        ((ORIGINAL, COPY, COPY), True),
        ((ORIGINAL, COPY, COPY._replace(copied_at=20)), False),
        ((ORIGINAL, COPY, ORIGINAL._replace(able=False)), False),
    ],
)
def test_a_pass_confirms_the_copies_if_every_voter_or_a_majority_without_copies_has_agreed(reports, confirms):
    assert Leader(reports).turn(next_scan=(30, None)) == [Scanned(confirms)]


@pytest.mark.parametrize("applied", [29, 30])
def test_the_end_of_a_pass_waits_briefly_for_a_voter_that_could_confirm_a_copy(applied):
    leader = Leader((ORIGINAL, COPY, ORIGINAL._replace(applied=29)))
    assert leader.turn(next_scan=(30, None)) == []
    leader.reported["c"] = ORIGINAL._replace(applied=applied)
    leader.now += SLICE_EVERY_NS if applied == 30 else LAGGARD_WAIT_NS
    assert leader.turn() == [Scanned(applied == 30)]


def test_a_pass_over_split_replicas_confirms_nothing():
    assert Leader(split="the table t differs").turn(next_scan=(30, None)) == [Scanned(False)]


@pytest.mark.parametrize(
    ("changes", "appended"),
    [
        ({}, [NEXT]),
        ({"next_scan": (0, None)}, [LATEST]),
        ({"awaits_scan": True}, [NEXT]),
        ({"scan_misses_edit": True}, [NEXT]),
        ({"awaits_scan": True, "scan_misses_edit": True}, [Scan()]),
        ({"is_ready": False}, []),
        ({"applied": False}, []),
        ({"peers": []}, []),
        ({"reason": "stalled"}, []),
        ({"last_applied": 29}, []),
        ({"record": replace(SCANNING, admitted=None)}, []),
        ({"record": replace(SCANNING, admitted=replace(ADMITTED, votes=False))}, []),
    ],
)
def test_the_next_slice(changes, appended):
    assert Leader().turn(**changes) == appended


def test_slices_keep_their_distance_unless_proposals_wait_for_the_scan():
    leader = Leader()
    assert [leader.turn(), leader.turn(1), leader.turn(1, awaits_scan=True)] == [[NEXT], [], [NEXT]]


@pytest.mark.parametrize(
    ("changes", "begins"),
    [
        ({}, False),
        ({"after_ns": SCAN_EVERY_NS}, True),
        ({"boot": 2}, True),
        ({"reported": {"a": ORIGINAL}}, False),
        ({"reported": {"a": COPY}}, True),
        ({"reported": {"a": COPY._replace(able=False)}}, False),
        ({"reported": {"a": ORIGINAL._replace(is_edited=True)}}, True),
        ({"record": replace(SCANNING, scan=None, split_index=21)}, True),
    ],
)
def test_what_begins_another_pass(changes, begins):
    leader = Leader(scan=None)
    assert (leader.turn(), leader.turn(**changes)) == ([Scan()], [Scan()] * begins)


def test_a_node_that_leads_again_begins_a_pass():
    leader = Leader(scan=None)
    leader.turn()
    leader.scans.role_changed(None)
    assert leader.turn() == [Scan()]


@pytest.mark.slow
@pytest.mark.parametrize(("returning", "confirmed"), [(["n3"], False), (["n3", "n2"], True)])
@simulated
async def test_a_copy_is_confirmed_only_with_a_node_that_it_has_not_come_from(returning, confirmed):
    async with Stores(corrected, corrected, corrected, retained_entries=0) as fleet:
        await fleet.transfer_leadership("n1")
        await fleet.nodes["n1"].propose("tea")
        await pass_time(3)
        await fleet.nodes["n3"].snapshot()
        await fleet.stop("n3")
        for path in fleet.folder.glob("n3.state*"):
            path.unlink()
        await fleet.stop("n2")
        for name in returning:
            await fleet.start(name)
            await fleet.copied("n3")
            await pass_time(5)
        comparison = (await fleet.ask(GetMachine())).comparison
        assert (comparison.running, comparison.confirmed) == (False, confirmed)
        # A node that loses to an unconfirmed copy may have been right, and says so.
        node = fleet.nodes["n3"]
        node._started.server.verdicts.checker.outvoted(node.status.applied_index, "its digest differs")
        await pass_time(5)
        assert ("overruled" in await fleet.findings()) != confirmed
