"""The leader makes the nodes compare all rows, a slice at a time (docs/contributing/machines.md)."""

from ...base.units import MILLISECOND, SECOND
from ...raft.core.events import RoleChange
from ...raft.node.apply.verdicts import Scan, Scanned
from .checker import Checker
from .decide import is_majority, originals
from .decider import Decider
from .parts import Part, Shared
from .recorder import Recorder

SCAN_EVERY_NS = 600 * SECOND
"""A pass begins this long after the last one began. A start or a copy of a member causes one too."""
SLICE_EVERY_NS = 250 * MILLISECOND
LAGGARD_WAIT_NS = 5 * SECOND
"""How long the end of a pass waits for a voter whose agreement would confirm the copies."""


class Scans(Part):
    def __init__(self, shared: Shared, decider: Decider, checker: Checker) -> None:
        super().__init__(shared)
        self._decider, self._recorder = decider, Recorder(shared.loop, shared.lookahead)
        self._checker = checker
        self._look_at = self._ends_by = 0
        self._compared: dict[str, tuple[int, int]] = {}
        """Each member's boot id and last copy when this leader began its last pass. A change causes a new pass."""

    def role_changed(self, change: RoleChange) -> None:
        self._compared = {}

    def before_turn_ends(self, now: int) -> None:
        # After an edit on the leader, all proposals wait for the scan, so it runs without pauses.
        is_urgent = self._checker.awaits_scan
        if (now < self._look_at and not is_urgent) or not self._recorder.is_ready:
            return
        self._look_at, record, applier = now + SLICE_EVERY_NS, self._lookahead.record, self._loop.applier
        has_work = self._staging.applier.applied and self._loop.raft.peers and record.admitted and record.admitted.votes
        if not has_work or applier.condition.reason or applier.last_applied < record.scan_index:
            return
        scanned_index, cursor = self._staging.next_scan
        if record.scan is None:
            self._begin_if_due()
        elif is_urgent and self._checker.scan_misses_edit:
            self._recorder.append(Scan())
        elif scanned_index != record.scan_index:  # After a restart or a copy the cursor is lost, so repeat the slice.
            self._recorder.append(record.scan, urgent=is_urgent)
        elif cursor is not None:
            self._recorder.append(Scan(*cursor), urgent=is_urgent)
        elif is_urgent or not self._awaits_laggard(now):
            self._ends_by = 0
            self._recorder.append(Scanned(self._is_firm()), urgent=False)

    def _awaits_laggard(self, now: int) -> bool:
        """A pass that ended a moment too early would leave the copies unconfirmed until the next one."""
        self._ends_by, last = self._ends_by or now + LAGGARD_WAIT_NS, self._lookahead.record.scan_index
        lags = any(each.able and each.applied < last for each in self._decider.reports().values())
        return lags and now < self._ends_by and not self._is_firm()

    def _begin_if_due(self) -> None:
        record, reports = self._lookahead.record, self._decider.reports()
        present = {node: (self._members.boot_of(node), each.copied_at) for node, each in reports.items() if each.able}
        is_due = self._loop.cluster_time_ns() >= record.pass_ns + SCAN_EVERY_NS
        is_due |= record.pass_index < record.split_index or any(reports[node].is_edited for node in present)
        if is_due or not present.items() <= self._compared.items():
            self._compared = present
            self._recorder.append(Scan(), urgent=False)

    def _is_firm(self) -> bool:
        """Whether every voter has agreed on each slice, or a majority without unconfirmed copies has."""
        record = self._lookahead.record
        agreeing = {
            node: each
            for node, each in self._decider.reports().items()
            if each.able and each.copied_at < record.pass_index and each.applied >= record.scan_index
        }
        is_firm = is_majority(self._loop.raft.configuration, originals(agreeing, record.compared_index))
        return not record.split and (is_firm or agreeing.keys() >= {*self._members.voters()})
