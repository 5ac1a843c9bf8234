"""Recovers a crashed directory on a simulated disk, and crashes it again after every operation of the recovery."""

from collections.abc import Callable
from pathlib import Path

from ...base.errors import FencepostError, StorageError
from ...raft.core.entry import Entry, EntryKind, HardState
from ...raft.core.events import Persist
from ...testing.virtual.files.disk import Image, SimDisk
from .crash_states import crash_states
from .judge import Known, Opened, judge, leftovers, match, opened, refusal
from .plan import FIRST_TIME_NS, State, Write, written

ROOT = Path("/data/n1")
PROBLEMS_KEPT = 20


class Explorer:
    """Checks recoveries deterministically, and keeps the first ``problems_max`` problems. The caller silences the log
    and uses ``small_preallocation``.
    """

    def __init__(self, problems_max: int = PROBLEMS_KEPT) -> None:
        self.problems_max = problems_max
        self.problems: list[str] = []
        self.judged: set[tuple[int, object]] = set()
        """The disk states that were checked. The same state counts again at another moment of a run."""

    def is_new(self, image: Image, moment: object, kind: str) -> bool:
        """Record that a crash of this ``kind`` can leave ``image``, and return whether that is yet to be checked."""
        before = len(self.judged)
        self.judged.add((hash(frozenset(image.items())), moment))
        return len(self.judged) > before

    def _tell(self, place: str, problems: list[str]) -> None:
        self.problems += [f"{place}: {problem}" for problem in problems][: self.problems_max - len(self.problems)]

    def recover(self, image: Image, known: Known, place: str, moment: object = None, *, again: bool = True) -> None:
        """Recover from ``image``, check the recovered state, and append one more entry. With ``again``, also check the
        states that a crash during this work can leave.
        """
        disk = SimDisk(image)
        expected = (known._replace(more_openings=1), "recovering")

        def between(operation: str) -> None:
            now, phase = expected
            for kind, left in crash_states(disk, place):
                if self.is_new(left, (moment, phase), f"again-{kind}"):
                    self._tell(f"{place}, then {operation}: {kind}", judge(SimDisk(left), ROOT, now))

        def expect(states: tuple[State, ...], phase: str) -> None:
            nonlocal expected
            expected = (Known(states, found.directory.instance_id), f"{phase} {number}")

        if again:
            disk.after_step = between
        try:
            with opened(disk, ROOT) as found:
                number, problems = match(found, known)
                problems += leftovers(disk, ROOT)
                self._tell(place, problems)
                if problems:
                    return
                # A node would act on what it has just recovered, so a recovery after a second crash must find that
                # state too.
                state = known.possible[number]._replace(opened=found.directory.boot)
                after = probed(state)
                expect((state, after), "probing")
                write_on(found, after, lambda: expect((after,), "probed"))
        except FencepostError as error:
            self._tell(place, [refusal(error)])
            return
        disk.after_step = lambda operation: None
        self._tell(f"{place}, and opened again", judge(disk.after_power_loss(), ROOT, expected[0]))


def probed(state: State) -> State:
    """The expected state after the extra write that tests whether a recovered log is usable."""
    term = state.hard_state.term + 1
    index = state.last_index + 1
    row = Entry(index, term, EntryKind.OUTBOX, FIRST_TIME_NS + index, b"written after the crash")
    return written(state, Write((row,), HardState(term, "")))


def write_on(found: Opened, after: State, acknowledge: Callable[[], None]) -> None:
    """Write the entry that leads to the state ``after``. Raises StorageError."""
    failures: list[StorageError] = []
    found.store.start_stepped(lambda sequence: acknowledge(), failures.append)
    found.store.append(Persist(1, after.hard_state, 0, [after.entries[-1]], 0))
    found.store.step()
    if failures:
        raise failures[0]
