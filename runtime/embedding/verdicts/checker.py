"""Every node's side of the verdicts: it votes, compares its outcomes with the cluster's, and gives way."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping

from ....base.logs import get_logger
from ....outbox.health.facts import NodeFacts, Overruled
from ....raft.core.entry import Entry, Snapshot
from ....raft.core.events import Role, RoleChange
from ....raft.node.apply.backlog import PIECE_ENTRIES
from ....raft.node.apply.verdicts import Abandoned, Admitted, Dismiss, Keep, Settled, Split, Verdict
from ....raft.node.loop import RaftLoop
from ....raft.node.observers import LoopObserver
from ..applying.applier import CannotApply, Orders
from ..applying.batches import Batch
from ..applying.marks import Marks, agree, behind, is_known
from ..hosts.staging import Staging
from .decide import subject_of
from .drift import DriftWatch, described
from .known import KnownOutcomes, unpacked
from .lookahead import Lookahead
from .members import Members
from .messages import Failure, Outcomes, Report
from .repair import CopyPause, StandingFile

_LOG = get_logger("fencepost.embedding")


class Checker(LoopObserver):
    """It is the ``Clearance`` of the node's ``Staging``: an entry is applied only once the cluster has its outcome."""

    def __init__(
        self,
        loop: RaftLoop,
        staging: Staging,
        lookahead: Lookahead,
        file: StandingFile,
        members: Members,
        decide: Callable[[], None],
        reports: Callable[[], Mapping[str, Report]],
    ) -> None:
        """If this node leads, ``decide`` is called in place of sending a report, and ``reports`` are the members'."""
        self._loop, self._staging, self._lookahead, self._file = loop, staging, lookahead, file
        self._members, self._decide, self._reports = members, decide, reports
        self._program = staging.applier.program
        self._features = frozenset(self._program.features.known)
        self._premature = file.premature(staging.applier.skip_entries, loop.raft.log.last_index)
        self.pause, self.drift = CopyPause(loop, members.boot_of), DriftWatch(file)
        self._known = KnownOutcomes(loop, lookahead, self._has_learned)
        self._usual: tuple[Admitted | None, Orders] | None = None
        """The orders for most batches, and the program to which they belong."""
        self._told = self._needs_reading = 0
        """The ``through`` of this leader's last announcement, and the highest ``read_index`` of any."""
        self._vote_at, self._owes_vote = 0, False
        """When the next report is due at the latest, and whether it has new marks."""
        self._is_pausing = False
        """Whether this node has given way, and does not ask for a copy yet."""
        self._look_at = self._awaited = 0
        """When this node next looks whether a vote is disputed, and which entry was waiting at the last look."""
        self._verifying = self._verified = 0
        """The disputed entry for which verifying the checksums has last begun, and the one for which it has ended."""
        self.skipped: set[int] = set()
        """The entries from before feature level 7 that this node has skipped by its own setting."""
        self._begin(loop.applier.last_applied)

    def _begin(self, index: int) -> None:
        self._from = index
        """The snapshot from which the state has come. This node has executed only the later entries itself."""
        self._marks_after, self._marks = index, Marks()
        """This node's marks behind that index, for its reports. Those that the log has recorded are dropped."""
        self._unsettled: deque[tuple[int, int]] = deque()
        """The staged entries, with their marks, that are not compared yet. Nothing from the first on is applied."""
        self._left_out: set[int] = set()
        """See ``Batch.left_out``. The record that abandons such an entry may be read only after its replay."""

    # -- Clearance ------------------------------------------------------------------------------------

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
        is_usual = not self._known and lookahead.last_abandonment[0] < index
        if is_usual and (usual := self._usual) and usual[0] is admitted:
            return usual[1], last
        rules, votes = (admitted.rules, admitted.votes) if admitted else (0, False)
        orders = Orders(
            rules=rules,
            votes=votes,
            abandoned=lookahead.abandoned_from(index),
            premature=self._premature,
            scans=lookahead.scans,
            is_silent=self._known.silence_up_to(index + PIECE_ENTRIES),
            knows_fields=bool(admitted and admitted.features and self._features.issuperset(admitted.features)),
        )
        if is_usual:
            self._usual = admitted, orders
        return orders, last

    def safe_index(self) -> int:
        # What the files hold is replayed from their bookmarks, which include the verdicts that they relied on.
        return self._known.limit(max(self._lookahead.safe_index(), self._staging.host.stored.index))

    def cleared_index(self) -> int:
        if self._file.standing.differs_at:
            return 0
        if self._unsettled and self._loop.raft.commit_needs_copy and not self._is_contradicted():
            # No vote or record can come before the copy, and the copy needs these entries applied. They stay unsettled,
            # so their results are withheld, and the later verdict is compared with them.
            return self._staging.reached_index
        return self._unsettled[0][0] - 1 if self._unsettled else self._staging.reached_index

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
        if not orders.rules and batch.results:
            self.skipped |= self._staging.applier.skipped_locally
        if orders.votes:
            self._unsettled += batch.marks.items()
        self._left_out.update(batch.left_out)
        if batch.contradicted:
            self._applied_anyway(batch.contradicted)
        if (failure := batch.failure) is not None and failure.error and self.survives(failure):
            _LOG.error("apply_failed", index=failure.index, error=failure.error, exc_info=failure.__cause__)
        for index in self._lookahead.abandoned_from(first):
            if index not in orders.abandoned:  # The record has arrived during the batch.
                self._abandoned(index)
        self._check()
        self._owes_vote |= orders.votes and bool(batch.marks)
        # If a digest has cut the batch, one vote also covers the rest, to keep its callers together.
        is_cut = batch.digest is not None and batch.last_index < self._loop.raft.apply_reported
        if failure is not None or (self._owes_vote and not is_cut):
            self._vote()

    def survives(self, failure: CannotApply) -> bool:
        admitted, _ = self._lookahead.program_at(failure.index)
        return admitted is not None and (not failure.error or (admitted.votes and self._program.abandons))

    def installed(self, *, is_copy: bool, had_given_way: bool) -> None:
        if had_given_way:
            self.pause.begin()
        if is_copy or self._staging.host.is_empty:  # In the second case, the wrong files were moved away.
            self._file.store(differs_at=0, difference="")
        self._check()
        self._show()

    # -- the cluster's outcomes ---------------------------------------------------------------------

    def _follow(self, at: int, verdict: Verdict) -> None:
        standing = self._file.standing
        self._known.read(at, verdict)
        if isinstance(verdict, Settled):
            self._drop_marks(verdict.through)
        elif isinstance(verdict, Abandoned):
            self._abandoned(verdict.index)
        elif isinstance(verdict, Dismiss):
            if standing.overruled and verdict.through >= standing.overruled.entry and at > standing.overruled_at:
                self._file.store(overruled=None, overruled_at=0)
        elif isinstance(verdict, Keep) and verdict.node != self._loop.raft.node_id:
            self._file.store(differs_at=0, difference="")
            self.pause.end()
            self.give_way(at + 1, f"an operator has chosen the state of {verdict.node}")
        elif isinstance(verdict, Split | Keep):
            if isinstance(verdict, Keep):
                self._is_kept(at)
            if 0 < standing.differs_at <= at:
                self._file.store(differs_at=0, difference="")
                self._show()

    def _is_kept(self, at: int) -> None:
        """If the chosen state contradicts what callers were told, a finding goes on saying so."""
        drift, name = self.drift.drift, self._loop.raft.node_id
        if 0 < drift.since <= at:  # A restarted node reads the record again.
            if drift.count:
                self._note(drift.first, f"{described(name, drift)}, and an operator has kept it")
            self.drift.begin_after(at)

    def _abandoned(self, index: int) -> None:
        staging = self._staging
        if staging.failure is not None and staging.failure.index == index:
            staging.go_on()
            self._show()
        elif self._has_applied(index):
            self._applied_anyway(index)

    def _has_applied(self, index: int) -> bool:
        is_staged = self._from < index <= self._staging.reached_index
        return is_staged and index not in self.skipped and index not in self._left_out

    def told(self, peer: str, outcomes: Outcomes) -> None:
        """The leader announces outcomes on which a majority agrees. A stalled node makes do with their records."""
        if not outcomes.through:
            self.pause.end()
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
                    if not is_known(theirs):
                        self.drift.compare(index, own, theirs, self._lookahead.scans.get(index))
                unsettled.popleft()
            if known.through > staging.reached_index:
                break
            self._known.drop_first()
        if (failure := staging.failure) and self._fails_alone(failure) and not self._loop.applier.stalled:
            is_firm = not self._known or self._known.first().firm
            self._has_lost(failure.index, f"apply has raised at entry {failure.index}", is_firm=is_firm)
            self._show()
        return None

    def _fails_alone(self, failure: CannotApply) -> bool:
        # An announcement can overtake the record that abandons the entry.
        is_settled = failure.index <= self._known.through and self._lookahead.read_index >= self._needs_reading
        return is_settled and bool(failure.error) and self.survives(failure)

    # -- giving way ---------------------------------------------------------------------------------

    def _differs(self, index: int, known: Outcomes) -> None:
        if self._staging.host.damage is not None:  # The node lacks its state, which explains the difference.
            return
        difference = f"{subject_of(index, self._lookahead.scans)} is not the cluster's"
        if known.build != self._program.build:
            library = f" or SQLite ({self._program.library} here)" if self._program.library else ""
            difference += f", which came from another program{library}"
        self._has_lost(index, difference, is_firm=known.firm)
        self.give_way(index, difference)

    def outvoted(self, index: int, difference: str) -> None:
        """A majority has another digest. Each copy makes a scan begin, so a confirmed scan has confirmed them all."""
        record = self._lookahead.record
        self._has_lost(index, difference, is_firm=record.compared_index == record.pass_index)
        self.give_way(index, difference)

    def _has_lost(self, index: int, difference: str, *, is_firm: bool) -> None:
        if not is_firm:
            lost = f"{self._loop.raft.node_id} has given way to a tie, a minority or an unconfirmed copy"
            self._note(index, f"{lost}, and may have been right: {difference}")
        self._verify(index)

    def _note(self, index: int, reason: str) -> None:
        if self._file.standing.overruled is None:
            self._file.store(overruled=Overruled(index, reason), overruled_at=self._lookahead.read_index)

    def _verify(self, index: int) -> None:
        """Verify the checksums, until this entry has its verdict. If they are wrong, the node lacks its state."""

        def is_over() -> bool:
            return self._loop.applier.last_applied >= index or index in self._lookahead.abandoned

        def verified(_: None) -> None:
            self._verified, self._vote_at = index, 0

        if self._verifying != index:
            self._verifying = index
            self._staging.host.verify(is_over, verified)

    def _first_vote(self) -> int:
        """The first entry that waits for a verdict, or 0."""
        failure = self._staging.failure
        return self._unsettled[0][0] if self._unsettled else failure.index if failure else 0

    def _applied_anyway(self, index: int) -> None:
        if index > self._lookahead.record.split_index:
            self.give_way(index, f"entry {index} was applied, and the cluster has abandoned it")

    def give_way(self, index: int, difference: str) -> None:
        if not self._file.standing.differs_at:
            _LOG.error("state_differs", index=index, reason=difference, next_step="fencepost explain STATE_DIVERGED")
            self._file.store(differs_at=index, difference=difference)
            self._show()

    def _show(self) -> None:
        """Bring the machine's condition up to date, and ask for a copy if one would help."""
        standing, failure = self._file.standing, self._staging.failure
        waits = "this node waits for a copy of the state"
        self._is_pausing, self._vote_at = not self.pause.is_over, 0
        if self._is_pausing:
            waits = "its last copy has not helped, so this node pauses before it takes another"
        if standing.differs_at:
            index = min(standing.differs_at, self._lookahead.read_index)
            reason = f"its state differs: {standing.difference}; {waits}"
            self._staging.give_way(reason, index, wants_copy=not self._is_pausing)
        elif failure is not None and self._fails_alone(failure):
            reason = f"{failure}; {waits}" if failure.copy_helps else str(failure)
            self._staging.give_way(reason, failure.index, wants_copy=failure.copy_helps and not self._is_pausing)
        else:
            self._is_pausing = False
            self._staging.is_sound()

    def add_to(self, facts: NodeFacts) -> None:
        facts.overruled = self._file.standing.overruled
        if self._lookahead.record.split:
            facts.drift, facts.tables = self.drift.drift, self.drift.tables(self._loop.applier.cluster.machine)

    # -- voting -------------------------------------------------------------------------------------

    def report(self, decided: int) -> Report:
        """``decided`` is the index up to which the leader needs no marks."""
        applier, staging, standing = self._loop.applier, self._staging, self._file.standing
        after, staged, failure = max(self._marks_after, decided), staging.reached_index, staging.failure
        marks = behind(self._marks, after)
        is_damaged = staging.host.damage is not None
        if is_damaged or standing.differs_at:  # Such a node takes back what it has not applied.
            staged, failure = applier.last_applied, None
        admitted, _ = self._lookahead.program_at(staged + 1)
        if staged < staging.reached_index or not (self._unsettled or (admitted and admitted.votes)):
            marks = {index: mark for index, mark in marks.items() if index <= applier.last_applied}
        return Report(
            after=after,
            applied=applier.last_applied,
            staged=staged,
            marks=marks,
            read_index=self._lookahead.read_index,
            able=not (applier.stalled or is_damaged),
            build=self._program.build,
            copied_at=standing.copied_at,
            failure=Failure(failure.index, failure.version, failure.error, self.survives(failure))
            if failure
            else Failure(),
            differs_at=0 if is_damaged else standing.differs_at,
            difference="" if is_damaged else standing.difference,
            is_verified=not standing.differs_at and 0 < self._verified == self._first_vote(),
            is_watched=self._loop.lazy.is_watched(self._loop.now()),
            is_provisional=self.is_applied_alone(),
        )

    def is_applied_alone(self) -> bool:
        return bool(self._unsettled) and self._unsettled[0][0] <= self._loop.applier.last_applied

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
        self._loop.lazy.is_spare = False

    def restored(self, snapshot: Snapshot) -> None:
        if snapshot.last_index > self._lookahead.read_index:
            self._lookahead.continue_from(snapshot.last_index, self._loop.applier.cluster.machine)
            self._known.continue_from_lookahead()
        self._begin(snapshot.last_index)
        self.drift.begin_after(snapshot.last_index)
        if self._program.compares:  # Otherwise no scan would ever confirm the copy.
            self._file.store(copied_at=snapshot.last_index)

    def stopped(self) -> None:
        self._file.store(drift=self.drift.drift)

    def before_turn_ends(self, now: int) -> None:
        if now >= self._look_at:
            # Nobody tells a node of a tie. But verdicts usually come at once, so a vote that waits may be disputed.
            self._look_at = now + self._loop.raft.options.election_timeout // 2
            awaited, self._awaited = self._awaited, self._first_vote()
            if 0 < awaited == self._awaited:
                self._verify(awaited)
        if now < self._vote_at:
            if self._owes_vote and not self._staging.busy:  # The rest of a cut batch has not been able to begin.
                self._vote()
            return
        raft = self._loop.raft
        self.pause.look()
        if self._is_pausing and self.pause.is_over:
            self._show()
        self._drop_marks(min(raft.log.previous_index, self._loop.applier.last_applied))
        self._lookahead.forget(min(raft.log.previous_index, self._loop.applier.last_applied))
        self.skipped = {index for index in self.skipped if index > raft.log.previous_index}
        self._vote()
        if raft.commit_needs_copy:
            self._staging.wake()
