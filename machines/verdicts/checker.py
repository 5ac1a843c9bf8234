"""Every node's side of the verdicts: it votes, and compares its outcomes with the cluster's."""

from collections import deque
from collections.abc import Callable, Iterable, Mapping

from ...base.logs import get_logger
from ...base.redaction import class_in
from ...raft.core.entry import Entry, Snapshot
from ...raft.core.events import Role, RoleChange
from ...raft.node.apply.backlog import PIECE_ENTRIES
from ...raft.node.apply.staging import Phase
from ...raft.node.apply.verdicts import Abandoned, Admitted, Scanned, Settled, Verdict
from ..applying.applier import CannotApply, Orders
from ..applying.batches import Batch
from ..applying.marks import ENQUEUES, Marks, agree, behind, is_known
from .decide import subject_of
from .known import KnownOutcomes, unpacked
from .messages import Failure, Outcomes, Report
from .parts import Part, Shared
from .repair import Repair
from .standing import doubt_of

_LOG = get_logger("fencepost.embedding")

LED_TERMS_KEPT = 20
AHEAD_MARKS_MAX = 1000
"""A node runs ahead of at most this many verdicts."""


class Checker(Part):
    """It is the ``Clearance`` of the node's ``Staging``: an entry is applied only once the cluster has its outcome.

    A node whose machine runs only our own code *runs ahead* instead. It applies at once, and compares afterwards.
    """

    def __init__(
        self,
        shared: Shared,
        decide: Callable[[], None],
        reports: Callable[[], Mapping[str, Report]],
        idle: Callable[[], None],
    ) -> None:
        """A leader calls ``decide`` in place of sending a report, and gets the members' reports from ``reports``."""
        super().__init__(shared)
        loop, staging, lookahead, _, file = shared
        self._file, self._decide, self._reports, self._program = file, decide, reports, staging.applier.program
        self._idle = idle
        self._features = frozenset(self._program.features.known)
        self._premature = file.premature(staging.applier.skip_entries, loop.raft.log.last_index)
        self.repair = Repair(shared, self._lone_failure, self._vote_soon)
        self._known = KnownOutcomes(loop, lookahead, self._has_learned)
        self._usual: tuple[Admitted | None, Orders] | None = None
        """The orders for most batches, and the program to which they belong."""
        self._told = self._needs_reading = 0
        """How far the present leader has announced outcomes, and how far announcements need the log to be read."""
        self._vote_at, self._owes_vote = 0, False
        """When the next report is due at the latest, and whether there are marks that no report has had yet."""
        self._look_at = self._awaited = 0
        """When this node next looks whether a vote is disputed, and which entry was waiting at the last look."""
        self._verifying = self._verified = 0
        """The last disputed entries for which this node has begun, and has finished, verifying its checksums."""
        self.skipped: set[int] = set()
        """The entries from before feature level 7 that this node has skipped by its own setting."""
        self._begin(loop.applier.last_applied)
        if file.standing.is_edited:
            self.note_edit()

    def _begin(self, index: int) -> None:
        self._from = index
        """The index of the snapshot that the state came from. This node has executed only the later entries itself."""
        self._marks_after, self._marks = index, Marks()
        """This node's marks of the entries after ``_marks_after``. They are dropped once the log has recorded them."""
        self._unsettled: deque[tuple[int, int]] = deque()
        """The index and mark of each staged entry that awaits its verdict. Applying stops before the first of them."""
        self._ahead_to = 0
        """The last entry that this node has let through by running ahead."""
        self._edited_at = 0
        """The next log index at the time of the last edit by another program. It is 0 once a later scan has ended."""
        self._left_out: set[int] = set()
        """See ``Batch.left_out``. The record that abandons such an entry may be read only after its replay."""

    # -- Clearance ----------------------------------------------------------------------------------

    def look_ahead(self, index: int, older: Iterable[Entry] = ()) -> None:
        if found := self._lookahead.read(index, older):
            for at, verdict in found:
                self._follow(at, verdict)
            self._check()
        elif self._staging.failure is not None:
            self._check()

    def orders(self, index: int) -> tuple[Orders, int]:
        lookahead = self._lookahead
        admitted, last = lookahead.program_at(index)
        listed = self._staging.applier.skip_entries
        is_usual = not (self._known or listed) and lookahead.last_abandonment[0] < index
        if is_usual and (usual := self._usual) and usual[0] is admitted:
            return usual[1], last
        rules, votes = (admitted.rules, admitted.votes) if admitted else (0, False)
        orders = Orders(
            rules=rules,
            votes=votes,
            abandoned=lookahead.abandoned_from(index),
            unskipped=self._premature.union(filter(self._is_mistyped, listed)) if listed else (),
            scans=lookahead.scans,
            is_silent=self._known.silence_up_to(index + PIECE_ENTRIES),
            knows_fields=bool(admitted and admitted.features and self._features.issuperset(admitted.features)),
            on_leader=bool(admitted and admitted.on_leader),
        )
        if is_usual:
            self._usual = admitted, orders
        return orders, last

    def _is_mistyped(self, index: int) -> bool:
        """Whether some node has applied this entry, and this one has not stopped at it. Skipping would lose it."""
        passed = max(self._lookahead.record.settled, self._staging.replays_to)
        return index <= passed and index != self._file.standing.stopped_at

    def trial_orders(self) -> Orders:
        """The orders for a trial. Its entries will come after the whole log, so no verdict concerns them yet."""
        orders, _ = self.orders(self._lookahead.read_index + 1)
        return Orders(rules=orders.rules, knows_fields=orders.knows_fields, on_leader=True)

    @property
    def awaits_scan(self) -> bool:
        """With ``apply_on="leader"``, whether another program may have written to the file since the last scan.

        Without peers or proposals there are no scans.
        """
        is_scanned = self._loop.raft.peers and self._staging.applier.applied
        return bool(self._edited_at and is_scanned and self._lookahead.record.on_leader)

    def idle(self) -> None:
        self._idle()

    def may_copy(self, *, is_edited: bool) -> bool:
        if is_edited:
            self.note_edit()
        # A copy that the majority needs cannot wait for the scan, because the scan cannot commit without that copy.
        return not self.awaits_scan or self._loop.raft.commit_needs_copy

    def note_edit(self) -> None:
        self._edited_at = self._loop.raft.log.last_index + 1
        self._file.store(is_edited=True)

    @property
    def scan_misses_edit(self) -> bool:
        return self._edited_at > self._lookahead.record.pass_index

    def safe_index(self) -> int:
        # What the files hold is replayed from their bookmarks, which include the verdicts that they relied on.
        return self._known.limit(max(self._lookahead.safe_index(), self._staging.host.stored.index))

    def cleared_index(self) -> int:
        if self._file.standing.differs_at:
            return 0
        if self._unsettled and self.runs_ahead:
            self._ahead_to = self._staging.reached_index
            return self._ahead_to
        if self._unsettled and self._loop.raft.commit_needs_copy and not self._is_contradicted():
            # No vote or record can come before the copy, and the copy needs these entries applied. They stay unsettled,
            # so their results are withheld, and the later verdict is compared with them.
            return self._staging.reached_index
        return self._unsettled[0][0] - 1 if self._unsettled else self._staging.reached_index

    @property
    def runs_ahead(self) -> bool:
        """Only a state without a doubt runs ahead. After an edit or a copy, a scan has to compare it first."""
        record = self._lookahead.record
        is_doubted = self._edited_at or record.split or self._file.standing.copied_at > record.compared_index
        is_trusted = self._program.is_ours and not is_doubted and not self._staging.is_replaying
        return is_trusted and len(self._unsettled) <= AHEAD_MARKS_MAX

    def _compared_index(self) -> int:
        """The applied index, without the entries through which this node has run ahead of their verdicts."""
        applied = self._loop.applier.last_applied
        return min(applied, self._unsettled[0][0] - 1) if self._unsettled and applied <= self._ahead_to else applied

    def _is_contradicted(self) -> bool:
        """Whether an earlier leader has settled or abandoned an entry against this leader's own outcome."""
        applied = self._loop.applier.last_applied
        for report in self._reports().values():
            if not all(self._agrees(at, own, report) for at, own in self._unsettled if applied < at <= report.applied):
                return True
        for _, verdict in self._lookahead.unconfirmed():
            if isinstance(verdict, Abandoned) and self._has_applied(verdict.index):
                return True
            if isinstance(verdict, Settled):
                known = unpacked(verdict)
                if not all(self._agrees(index, own, known) for index, own in self._unsettled):
                    return True
        return False

    def staged(self, first: int, orders: Orders, batch: Batch) -> None:
        self._marks |= batch.marks
        if batch.is_edited:
            self.note_edit()
        if not orders.rules and batch.results:
            self.skipped |= self._staging.applier.skipped_locally
        if orders.votes:
            self._unsettled += batch.marks.items()
        self._left_out.update(batch.left_out)
        if batch.contradicted:
            self._applied_anyway(batch.contradicted)
        if (failure := batch.failure) is not None and failure.error and self.survives(failure):
            _LOG.error(
                "apply_failed",
                index=failure.index,
                error=class_in(failure.error),
                next_step="fencepost machine status",
                exc_info=failure.__cause__,
            )
        elif failure is not None and failure.error:
            self._file.store(stopped_at=failure.index)
        if self._file.standing.is_log is None and self._staging.applier.applied:
            self._note_owner(batch)
        for index in self._lookahead.abandoned_from(first):
            if index not in orders.abandoned:  # The record has arrived during the batch.
                self._abandoned(index)
        self._check()
        self._owes_vote |= orders.votes and bool(batch.marks)
        # If a digest has cut the batch, one vote also covers the rest, to keep its callers together.
        is_cut = batch.digest is not None and batch.last_index < self._loop.raft.apply_reported
        if failure is not None or (self._owes_vote and not is_cut):
            self._vote()

    def _note_owner(self, batch: Batch) -> None:
        """Only a new proposal shows whose directory this is, because the wrong program may get through a replay."""
        if batch.results and batch.last_index > self._staging.replays_to and not self._staging.held:
            self._file.store(is_log=self._program.is_ours)

    def survives(self, failure: CannotApply) -> bool:
        admitted, _ = self._lookahead.program_at(failure.index)
        return admitted is not None and (not failure.error or (admitted.votes and self._program.abandons))

    def installed(self, *, is_copy: bool, had_given_way: bool) -> None:
        if had_given_way:
            self.repair.begin_pause()
        # A copy ends the difference. So does an empty machine, whose wrong files the operator has moved away.
        if is_copy or self._staging.host.is_empty:
            self._file.store(differs_at=0, difference="")
        self._check()
        self.repair.show()

    # -- the cluster's outcomes ---------------------------------------------------------------------

    def _follow(self, at: int, verdict: Verdict) -> None:
        self._known.read(at, verdict)
        if self._staging.replays is not None:
            self._staging.replays.follow(at, verdict)
        if isinstance(verdict, Settled):
            self._drop_marks(verdict.through)
        elif isinstance(verdict, Abandoned):
            self._abandoned(verdict.index)
        elif not isinstance(verdict, Scanned):
            self.repair.follow(at, verdict)
        elif self._lookahead.record.scan is None and self._edited_at and not self.scan_misses_edit:
            # Copies were refused until this scan, so let the next one begin at once.
            if self.awaits_scan and self._loop.snapshots is not None:
                self._loop.snapshots.forget_failure()
            self._edited_at = 0
            self._file.store(is_edited=False)

    def _abandoned(self, index: int) -> None:
        staging = self._staging
        if staging.failure is not None and staging.failure.index == index:
            staging.go_on()
            self.repair.show()
        elif self._has_applied(index):
            self._applied_anyway(index)

    def _has_applied(self, index: int) -> bool:
        is_staged = self._from < index <= self._staging.reached_index
        return is_staged and index not in self.skipped and index not in self._left_out

    def told(self, peer: str, outcomes: Outcomes) -> None:
        """Take in the outcomes that the leader announces. A stalled node ignores them, and reads the log instead."""
        if not outcomes.through:
            self.repair.end_pause()
        elif peer == self._loop.raft.leader and not self._loop.applier.stalled:
            self._needs_reading = max(self._needs_reading, outcomes.read_index)
            self._told = outcomes.through
            self._loop.lazy.is_spare = self._loop.raft.node_id in outcomes.spare
            has_waited = bool(self._unsettled)
            self._known.announced(outcomes)
            self._check()
            if has_waited:
                self._staging.wake()

    def _has_learned(self) -> None:
        self._check()
        self._staging.wake()

    def _agrees(self, index: int, own: int, known: Outcomes | Report) -> bool:
        if index <= self._lookahead.record.split_index:
            return True
        return agree(own, known.marks.get(index, 0), same_build=known.build == self._program.build)

    def _check(self) -> None:
        """Compare this node's outcomes with the cluster's, as far as both are known."""
        unsettled, staging = self._unsettled, self._staging
        while self._known and not self._file.standing.differs_at:
            known = self._known.first()
            marks = known.marks
            while unsettled and unsettled[0][0] <= known.through:
                index, own = unsettled[0]
                if own != (theirs := marks.get(index, 0)):
                    if not self._agrees(index, own, known):
                        return self._differs(index, known)
                    # During a split, marks are only counted. The leader's announcement of one can arrive before the
                    # record of the split.
                    if not is_known(theirs) and (theirs > ENQUEUES or self._lookahead.record.split):
                        self.repair.drift.compare(index, own, theirs, self._lookahead.scans.get(index))
                unsettled.popleft()
            if known.through > staging.reached_index:
                break
            self._known.drop_first()
        if staging.failure and (failure := self._lone_failure()) and self._may_ask_for_copy():
            is_firm = not self._known or self._known.first().firm
            self._has_lost(failure.index, f"apply has raised at entry {failure.index}", is_firm=is_firm)
            self.repair.show()
        return None

    def _may_ask_for_copy(self) -> bool:
        if self._staging.held and self._program.compares and not self._loop.is_sole_voter():
            return self._loop.applier.condition.phase is Phase.STALLED
        return not self._loop.applier.stalled

    def _lone_failure(self) -> CannotApply | None:
        """The failure of this node's machine, once the cluster has settled that entry without it."""
        failure = self._staging.failure
        # An announcement can overtake the record that abandons the entry, so wait until the log is read that far.
        if failure is None or failure.index > self._known.through or self._lookahead.read_index < self._needs_reading:
            return None
        return failure if failure.error and self.survives(failure) else None

    # -- losing a vote ------------------------------------------------------------------------------

    def _differs(self, index: int, known: Outcomes) -> None:
        # Damage explains the difference, and the node already waits for a copy.
        if self._staging.host.damage is not None:
            return
        if (replays := self._staging.replays) and (index <= self._staging.replays_to or self._loop.is_sole_voter()):
            replays.differs(index, "has other rows" if index in self._lookahead.scans else "has another outcome")
            if self._loop.is_sole_voter():
                return
        difference = f"{subject_of(index, self._lookahead.scans)} is not the cluster's"
        if known.build != self._program.build:
            library = f" or SQLite ({self._program.library} here)" if self._program.library else ""
            difference += f", which came from another program{library}"
        # A different program explains a different outcome, so a release with new logic is not reported as overruled.
        is_explained = known.build != self._program.build and index not in self._lookahead.scans
        self._has_lost(index, difference, is_firm=known.firm or is_explained)
        self.repair.give_way(index, difference)

    def outvoted(self, index: int, difference: str) -> None:
        """Give way to a majority's digest. If that may rest on an unconfirmed copy, report ``overruled`` too."""
        record = self._lookahead.record
        self._has_lost(index, difference, is_firm=record.compared_index == record.pass_index)
        self.repair.give_way(index, difference)

    def _has_lost(self, index: int, difference: str, *, is_firm: bool) -> None:
        if not is_firm:
            self.repair.overruled(index, doubt_of(self._loop.raft.node_id, difference))
        self._verify(index)

    def _verify(self, index: int) -> None:
        """Verify the file's checksums, until this entry has its verdict. A damaged node then waits for a copy."""

        def is_over() -> bool:
            return self._compared_index() >= index or index in self._lookahead.abandoned

        def verified(_: None) -> None:
            self._verified, self._vote_at = index, 0
            overruled = self._file.standing.overruled
            if self._staging.host.damage is not None and overruled and overruled.entry == index:
                self._file.store(overruled=None)  # This node was damaged, so it has lost rightly.

        if self._verifying != index:
            self._verifying = index
            self._staging.host.verify(is_over, verified)

    def _first_vote(self) -> int:
        """The first entry that waits for a verdict, or 0."""
        failure = self._staging.failure
        return self._unsettled[0][0] if self._unsettled else failure.index if failure else 0

    def _applied_anyway(self, index: int) -> None:
        if index > self._lookahead.record.split_index:
            self.repair.give_way(index, f"entry {index} was applied, and the cluster has abandoned it")

    # -- voting -------------------------------------------------------------------------------------

    def report(self, decided: int) -> Report:
        """``decided`` is the index up to which the leader needs no marks."""
        applier, staging, standing = self._loop.applier, self._staging, self._file.standing
        after, staged, failure = max(self._marks_after, decided), staging.reached_index, staging.failure
        marks = behind(self._marks, after)
        is_damaged, applied = staging.host.damage is not None, self._compared_index()
        room = None if self._program.engine is None else self._program.engine._room
        # A node with a wrong state withdraws its votes on all entries that it has not applied.
        if is_damaged or standing.differs_at or staging.held:
            staged, failure = applied, None
        admitted, _ = self._lookahead.program_at(staged + 1)
        if staged < staging.reached_index or not (self._unsettled or (admitted and admitted.votes)):
            marks = {index: mark for index, mark in marks.items() if index <= applied}
        is_verified = not standing.differs_at and 0 < self._verified == self._first_vote()
        return Report(
            after=after,
            applied=applied,
            staged=staged,
            marks=marks,
            read_index=self._lookahead.read_index,
            able=not (applier.stalled or is_damaged),
            build=self._program.build,
            copied_at=standing.copied_at,
            failure=Failure(failure.index, failure.version, failure.error, self.survives(failure))
            if failure
            else Failure(),
            # If every voter said that it differs, the replicas would count as split, and go on with their new rows.
            differs_at=0 if is_damaged or staging.held else standing.differs_at,
            difference="" if is_damaged else standing.difference,
            is_verified=is_verified,
            has_led=is_verified and self._loop.raft.log.term_at(self._verified) in standing.led_terms,
            is_watched=self._loop.lazy.is_watched(self._loop.now()),
            is_provisional=self.is_applied_alone(),
            is_edited=self._edited_at > 0,
            is_full=room is not None and room.is_full,
        )

    def is_applied_alone(self) -> bool:
        return bool(self._unsettled) and self._unsettled[0][0] <= self._compared_index()

    def _vote_soon(self) -> None:
        self._vote_at = 0

    def _vote(self) -> None:
        raft = self._loop.raft
        self._vote_at, self._owes_vote = self._loop.now() + raft.options.heartbeat_interval, False
        if raft.role is Role.LEADER:
            self._decide()
            return
        admitted = self._lookahead.record.admitted
        has_news = self._unsettled or self._staging.failure or self._file.standing.differs_at
        if raft.leader and admitted and (admitted.votes or has_news):
            self._members.send([raft.leader], self.report(self._told))

    def _drop_marks(self, through: int) -> None:
        if through > self._marks_after:
            self._marks_after = through
            self._marks = behind(self._marks, through)

    # -- LoopObserver -------------------------------------------------------------------------------

    def role_changed(self, change: RoleChange) -> None:
        self._told = self._vote_at = 0
        self._known.drop_early()
        if self._program.compares and self._loop.raft.role is Role.LEADER:
            self._file.store(led_terms=(*self._file.standing.led_terms[-LED_TERMS_KEPT:], self._loop.raft.current_term))
        self._loop.lazy.is_spare = False

    def restored(self, snapshot: Snapshot) -> None:
        if snapshot.last_index > self._lookahead.read_index:
            self._lookahead.continue_from(snapshot.last_index, self._loop.applier.cluster.machine)
            self._known.continue_from_lookahead()
        self._begin(snapshot.last_index)
        self.repair.drift.begin_after(snapshot.last_index)
        # A node that does not compare has no scans, so its copy would stay unconfirmed for ever.
        if self._program.compares:
            self._file.store(copied_at=snapshot.last_index, is_edited=False)

    def stopped(self) -> None:
        self._file.store(drift=self.repair.drift.drift)

    def before_turn_ends(self, now: int) -> None:
        if now >= self._look_at:
            # The leader does not announce a tie. But a verdict usually comes at once, so a node whose vote has waited
            # since the last look assumes a tie, and verifies its checksums.
            self._look_at = now + self._loop.raft.options.election_timeout // 5
            awaited, self._awaited = self._awaited, self._first_vote()
            if 0 < awaited == self._awaited:
                self._verify(awaited)
        if now < self._vote_at:
            if self._owes_vote and not self._staging.busy:  # The rest of a cut batch has not been able to begin.
                self._vote()
            return
        raft = self._loop.raft
        self.repair.look(now)
        self._drop_marks(passed := min(raft.log.previous_index, self._compared_index()))
        self._lookahead.forget(passed)
        self.skipped = {index for index in self.skipped if index > raft.log.previous_index}
        self._vote()
        if raft.commit_needs_copy:
            self._staging.wake()
