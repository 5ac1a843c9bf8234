"""Every node's side of the verdicts (``Referee``): following, voting and giving way (docs/reference/machines.md)."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping

from ....base.logs import get_logger
from ....raft.core.entry import Entry, Snapshot
from ....raft.core.events import Role, RoleChange
from ....raft.core.messages import Ballot, Message, Outcomes
from ....raft.node.apply.backlog import PIECE_ENTRIES
from ....raft.node.apply.verdicts import Abandoned, Admitted, Keep, Settled, Split, Verdict
from ....raft.node.loop import RaftLoop
from ....raft.node.observers import LoopObserver
from ..applying.applier import CannotApply, Orders
from ..applying.batches import Batch
from ..applying.marks import Marks, agree, behind
from ..hosts.staging import Staging
from .decide import subject_of
from .docket import Docket
from .known import KnownOutcomes, unpacked
from .repair import COPIES_MAX, Repair

_LOG = get_logger("fencepost.embedding")


class Witness(LoopObserver):
    def __init__(
        self,
        loop: RaftLoop,
        staging: Staging,
        docket: Docket,
        repair: Repair,
        send: Callable[[str, Message], None],
        judge: Callable[[], None],
        ballots: Callable[[], Mapping[str, Ballot]],
    ) -> None:
        """If this node leads, ``judge`` is called in place of sending a ballot, and ``ballots`` are the members'."""
        self._loop, self._staging, self._docket, self._repair = loop, staging, docket, repair
        self._send, self._judge, self._ballots = send, judge, ballots
        self._program = staging.applier.program
        self._features = frozenset(self._program.features.known)
        self._premature = repair.premature(staging.applier.skip_entries)
        self._known = KnownOutcomes(loop, docket, self._has_learned)
        self._usual: tuple[Admitted | None, Orders] | None = None
        """The orders for most batches, and the program to which they belong."""
        self._told = self._needs_reading = self._vote_at = self._weak_through = 0
        self._owes_vote = False
        self._first_new = loop.raft.log.last_index + 1
        """A scan before this index may have seen the files before this process opened them."""
        self.skipped: set[int] = set()
        """The entries from before feature level 7 that this node has skipped by its own setting."""
        self.next_scan: tuple[int, tuple[str, bytes] | None] = (0, None)
        """The last scan that this node has made, and where the next one would begin."""
        self._begin(loop.applier.last_applied)

    def _begin(self, index: int) -> None:
        self._from = self._marks_after = index
        self._inherited = self._edited_at = 0
        self._marks: Marks = {}
        """This node's own, from ``_marks_after`` on. Those that the log has recorded are dropped."""
        self._unsettled: deque[tuple[int, int]] = deque()
        self._left_out: set[int] = set()
        """See ``Batch.left_out``. The record that abandons such an entry may be read only after its replay."""

    # -- Referee ------------------------------------------------------------------------------------

    def look_ahead(self, index: int, older: Iterable[Entry] = ()) -> None:
        if found := self._docket.read(index, older):
            for at, verdict in found:
                self._follow(at, verdict)
            self._check()
        elif self._staging.failure is not None:
            self._check()

    def orders(self, index: int) -> tuple[Orders, int]:
        docket = self._docket
        admitted, last = docket.program_at(index)
        is_usual = not self._known and docket.last_abandonment[0] < index and not self._repair.standing.source
        if is_usual and (usual := self._usual) and usual[0] is admitted:
            return usual[1], last
        rules, votes = (admitted.rules, admitted.votes) if admitted else (0, False)
        orders = Orders(
            rules=rules,
            votes=votes,
            abandoned=docket.abandoned_from(index),
            premature=self._premature,
            scans=docket.scans,
            is_silent=self._known.silence_up_to(index + PIECE_ENTRIES),
            is_copy=votes and bool(self._source()),  # Without votes, no scan would ever confirm the copy.
            knows_fields=bool(admitted and admitted.features and self._features.issuperset(admitted.features)),
        )
        if is_usual:
            self._usual = admitted, orders
        return orders, last

    def safe_index(self) -> int:
        # What the files hold is replayed from their bookmarks, which include the verdicts that they relied on.
        return self._known.limit(max(self._docket.safe_index(), self._staging.host.stored.index))

    def cleared_index(self) -> int:
        if self._repair.standing.differs_at:
            return 0
        if self._unsettled and self._loop.raft.commit_needs_copy and not self._is_contradicted():
            # No vote or record can come before the copy, and the copy needs these entries applied. They stay unsettled,
            # so their results are withheld, and the later verdict is compared with them.
            return self._staging.reached_index
        return self._unsettled[0][0] - 1 if self._unsettled else self._staging.reached_index

    def _is_contradicted(self) -> bool:
        """Whether an earlier leader has settled or abandoned an entry against this leader's own outcome."""
        applied = self._loop.applier.last_applied
        for ballot in self._ballots().values():
            if not all(self._agrees(at, own, ballot) for at, own in self._unsettled if applied < at <= ballot.applied):
                return True
        for _, verdict in self._docket.unconfirmed():
            if isinstance(verdict, Abandoned) and self._has_applied(verdict.index):
                return True
            if isinstance(verdict, Settled):
                known = unpacked(verdict)
                if not all(self._agrees(index, own, known) for index, own in self._unsettled):
                    return True
        return False

    def staged(self, first: int, orders: Orders, batch: Batch) -> None:
        self._marks |= batch.marks
        self._inherited = max(self._inherited, batch.inherited)
        if batch.is_edited:
            self._edited_at = max(first, self._first_new)
        if batch.scanned is not None:
            self.next_scan = batch.scanned
        if not orders.rules and batch.results:
            self.skipped |= self._staging.applier.skipped_locally
        if orders.votes:
            self._unsettled += batch.marks.items()
        self._left_out.update(batch.left_out)
        if batch.contradicted:
            self._applied_anyway(batch.contradicted)
        if (failure := batch.failure) is not None and failure.error and self.survives(failure):
            _LOG.error("apply_failed", index=failure.index, error=failure.error, exc_info=failure.__cause__)
        for index in self._docket.abandoned_from(first):
            if index not in orders.abandoned:  # The record has arrived during the batch.
                self._abandoned(index)
        self._check()
        self._owes_vote |= orders.votes and bool(batch.marks)
        # If a digest has cut the batch, one vote also covers the rest, to keep its callers together.
        is_cut = batch.digest is not None and batch.last_index < self._loop.raft.apply_reported
        if failure is not None or (self._owes_vote and not is_cut):
            self._vote()

    def survives(self, failure: CannotApply) -> bool:
        admitted, _ = self._docket.program_at(failure.index)
        return admitted is not None and (not failure.error or (admitted.votes and self._program.abandons))

    def installed(self, *, is_copy: bool, had_given_way: bool) -> None:
        index = self._loop.applier.last_applied
        self._repair.installed(index)
        if is_copy and (had_given_way or self._program.compares):
            self._repair.copied(had_given_way=had_given_way)
        elif self._repair.standing.differs_at and self._staging.host.is_empty:  # The wrong files were moved away.
            self._repair.is_sound_again()
        self._check()
        self._show()

    # -- the cluster's outcomes ---------------------------------------------------------------------

    def _follow(self, at: int, verdict: Verdict) -> None:
        standing = self._repair.standing
        self._known.read(at, verdict)
        if isinstance(verdict, Settled):
            self._drop_marks(verdict.through)
        elif isinstance(verdict, Abandoned):
            self._abandoned(verdict.index)
        elif isinstance(verdict, Keep) and verdict.node != self._loop.raft.node_id:
            self._repair.is_sound_again()
            self._repair.begin_anew()
            self.give_way(at + 1, f"an operator has chosen the state of {verdict.node}")
        elif isinstance(verdict, Split | Keep) and 0 < standing.differs_at <= at:
            self._repair.is_sound_again()
            self._show()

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
        if peer == self._loop.raft.leader and not self._loop.applier.stalled:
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

    def _agrees(self, index: int, own: int, known: Outcomes | Ballot) -> bool:
        if index <= self._docket.record.split_index:
            return True
        return agree(own, known.marks.get(index, 0), same_build=known.build == self._program.build)

    def _check(self) -> None:
        """Compare this node's outcomes with the cluster's, as far as both are known."""
        unsettled, staging = self._unsettled, self._staging
        while self._known and not self._repair.standing.differs_at:
            known = self._known.first()
            marks = known.marks
            while unsettled and unsettled[0][0] <= known.through:
                index, own = unsettled[0]
                if own != marks.get(index, 0) and not self._agrees(index, own, known):
                    return self._differs(index, known)
                unsettled.popleft()
            if not known.firm:
                self._weak_through = known.through
            if known.through > staging.reached_index:
                break
            self._known.drop_first()
        if (failure := staging.failure) and self._fails_alone(failure) and not self._loop.applier.stalled:
            self._show()
        return None

    def _fails_alone(self, failure: CannotApply) -> bool:
        # An announcement can overtake the record that abandons the entry.
        is_settled = failure.index <= self._known.through and self._docket.read_index >= self._needs_reading
        return is_settled and bool(failure.error) and self.survives(failure)

    # -- giving way ---------------------------------------------------------------------------------

    def _differs(self, index: int, known: Outcomes) -> None:
        scans, same_build = self._docket.scans, known.build == self._program.build and index > self._inherited
        difference = f"{subject_of(index, scans)} is not the cluster's"
        if not same_build:
            library = f" or SQLite ({self._program.library} here)" if self._program.library else ""
            difference += f", which came from another program{library}"
        # If a command gives another outcome on each fresh copy, then the program is not deterministic.
        repeats = index not in scans and self._repair.standing.copies >= COPIES_MAX
        doubts = not known.firm and self._loop.raft.is_voter and index not in self._docket.abandoned
        doubts &= not self._is_edited()
        # Another build can explain another outcome. It cannot explain other rows after the same outcomes.
        self.give_way(index, difference, disputes=(same_build or index in scans) and (repeats or doubts))

    def _applied_anyway(self, index: int) -> None:
        if index > self._docket.record.split_index:
            self.give_way(index, f"entry {index} was applied, and the cluster has abandoned it")

    def give_way(self, index: int, difference: str, *, disputes: bool = False) -> None:
        if not self._repair.standing.differs_at:
            self._repair.differs(index, difference, disputes=disputes)
            self._show()

    def _show(self) -> None:
        """Bring the machine's condition up to date, and ask for a copy if one would help."""
        standing, failure, may_copy = self._repair.standing, self._staging.failure, self._repair.may_copy
        waits = "this node waits for a copy of the state"
        if standing.disputes:
            waits = "no majority confirms the cluster's state, so this node waits for a verdict"
        elif not may_copy:
            waits = f"{COPIES_MAX} copies have not helped, so this node waits until a member's program changes"
        if standing.differs_at:
            index = min(standing.differs_at, self._docket.read_index)
            self._staging.give_way(f"its state differs: {standing.difference}; {waits}", index, wants_copy=may_copy)
        elif failure is not None and self._fails_alone(failure):
            reason = f"{failure}; {waits}" if failure.copy_helps else str(failure)
            self._staging.give_way(reason, failure.index, wants_copy=may_copy and failure.copy_helps)
        else:
            self._staging.is_sound()
        self._vote_at = 0

    # -- voting -------------------------------------------------------------------------------------

    def ballot(self, decided: int) -> Ballot:
        """``decided`` is the index up to which the leader needs no marks."""
        applier, staging, standing = self._loop.applier, self._staging, self._repair.standing
        after, failure = max(self._marks_after, decided), staging.failure
        marks = behind(self._marks, after)
        admitted, _ = self._docket.program_at(staging.reached_index + 1)
        is_wrong = standing.differs_at > 0
        if is_wrong:
            marks, failure = {index: mark for index, mark in marks.items() if index <= applier.last_applied}, None
        return Ballot(
            after=after,
            applied=applier.last_applied,
            staged=applier.last_applied if is_wrong else staging.reached_index,
            marks=marks,
            read_index=self._docket.read_index,
            firm=self._weak_through <= after and not self.is_applied_alone(),
            votes=bool(self._unsettled) or bool(admitted and admitted.votes),
            able=not applier.stalled,
            build=self._program.build,
            source=self._source(),
            copied_at=standing.copied_at,
            failed_index=failure.index if failure else 0,
            failed_version=failure.version if failure else 0,
            error=failure.error if failure else "",
            abandons=failure is not None and self.survives(failure),
            differs_at=standing.differs_at,
            difference=standing.difference,
            disputes=standing.disputes,
            is_watched=self._loop.lazy.is_watched(self._loop.now()),
            inherits=bool(marks) and next(iter(marks)) <= self._inherited,
            is_edited=self._is_edited(),
        )

    @property
    def last_command(self) -> int:
        return self._staging.last_proposal

    def is_applied_alone(self) -> bool:
        return bool(self._unsettled) and self._unsettled[0][0] <= self._loop.applier.last_applied

    def is_firm_since(self, index: int) -> bool:
        return self._from < index and self._weak_through < index

    def _source(self) -> str:
        standing = self._repair.standing
        return standing.source if standing.copied_at >= self._docket.record.compared_index else ""

    def _is_edited(self) -> bool:
        """Before the first scan this says nothing, because no file of an older release has checksums."""
        return 0 < self._docket.record.compared_index < self._edited_at

    def _vote(self) -> None:
        raft = self._loop.raft
        self._vote_at, self._owes_vote = self._loop.now() + raft.options.heartbeat_interval, False
        if raft.role is Role.LEADER:
            self._judge()
            return
        admitted = self._docket.record.admitted
        has_news = self._unsettled or self._staging.failure or self._repair.standing.differs_at
        if raft.leader and admitted and (admitted.votes or has_news):
            self._send(raft.leader, self.ballot(self._told))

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
        if snapshot.last_index > self._docket.read_index:
            self._docket.continue_from(snapshot.last_index, self._loop.applier.cluster.machine)
            self._known.continue_from_docket()
        self._begin(snapshot.last_index)

    def before_turn_ends(self, now: int) -> None:
        if now < self._vote_at:
            if self._owes_vote and not self._staging.busy:  # The rest of a cut batch has not been able to begin.
                self._vote()
            return
        raft, may_copy = self._loop.raft, self._repair.may_copy
        self._repair.review(is_sound=not self._loop.applier.stalled)
        if self._repair.may_copy != may_copy:
            self._show()
        self._drop_marks(min(raft.log.previous_index, self._loop.applier.last_applied))
        self._docket.forget(min(raft.log.previous_index, self._loop.applier.last_applied))
        self.skipped = {index for index in self.skipped if index > raft.log.previous_index}
        self._vote()
        if raft.commit_needs_copy:
            self._staging.wake()
