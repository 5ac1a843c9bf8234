"""Crashes a workload on a simulated disk after every operation, and again during recovery."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import NamedTuple

from ...base.errors import FencepostError, StorageError
from ...raft.core.entry import Entry, EntryKind, HardState
from ...raft.core.events import Persist
from ..sim.files.disk import Image, SimDisk
from ..sim.quiet import logging_to
from .crash_states import crash_states
from .judge import Known, Opened, judge, known_after, leftovers, match, opened, refusal
from .plan import FIRST_TIME_NS, State, Write, make_plan, written
from .workload import Workload, small_preallocation

ROOT = Path("/data/n1")
PROBLEMS_KEPT = 20


class Explored(NamedTuple):
    """How many crash states were explored. Two states are distinct if the contents of the disk differ anywhere."""

    boundaries: int
    states: int
    judged: int
    """How many checks were distinct. The same disk state counts again if different steps had been acknowledged."""
    kinds: Counter[str]
    """Checked states, by kind of crash."""
    problems: list[str]


class Explorer:
    """Explores workloads deterministically."""

    def __init__(self, *, every: int = 1, again_every: int = 1, problems_max: int = PROBLEMS_KEPT) -> None:
        """Check only one crash state in ``every``. For one state in ``again_every`` (0: none), also inject crashes into
        the recovery.

        The exploration stops after ``problems_max`` problems.
        """
        self._every = every
        self._again_every = again_every
        self._problems_max = problems_max
        self._seen: set[tuple[int, object]] = set()
        self._contents: set[int] = set()
        self._first = 0
        self._boundaries = 0
        self._kinds: Counter[str] = Counter()
        self._problems: list[str] = []

    def explored(self) -> Explored:
        return Explored(self._boundaries, len(self._contents), len(self._seen), self._kinds, self._problems)

    def live(self, seed: int, steps: int) -> None:
        """Run one plan and check all its crash states."""
        plan = make_plan(seed, steps)
        disk = SimDisk({"/data": None})
        acknowledged, instance_id, boundary = 0, "", 0

        def acknowledge(count: int, what: str) -> None:
            nonlocal acknowledged, instance_id
            acknowledged = count
            instance_id = instance_id or what.rpartition(" ")[2]

        def between(operation: str) -> None:
            nonlocal boundary
            if len(self._problems) >= self._problems_max:
                return
            boundary += 1
            self._boundaries += 1
            known = known_after(plan, acknowledged, instance_id)
            place = f"seed {seed}, boundary {boundary} ({operation}), {acknowledged} acknowledged"
            for kind, image in crash_states(disk, place):
                if self._is_new(image, (seed, acknowledged), kind):
                    self._first += 1
                    if self._first % self._every == 0:
                        self._recover(image, known, (seed, acknowledged), f"{place}: {kind}")

        disk.after_step = between
        with _quiet(), small_preallocation():
            Workload(plan, disk, ROOT, acknowledge).run()

    def recover(self, image: Image, known: Known, place: str) -> None:
        """Check recovery from one state, and from every state that a crash during that recovery can leave."""
        with _quiet(), small_preallocation():
            self._recover(image, known, (0, 0), place)

    def _is_new(self, image: Image, moment: object, kind: str) -> bool:
        content = hash(frozenset(image.items()))
        if (content, moment) in self._seen:
            return False
        self._seen.add((content, moment))
        self._contents.add(content)
        self._kinds[kind.partition(" ")[0]] += 1
        return True

    def _tell(self, place: str, problems: list[str]) -> None:
        self._problems += [f"{place}: {problem}" for problem in problems][: self._problems_max - len(self._problems)]

    # -- crashes during recovery -----------------------------------------------------------------------

    def _recover(self, image: Image, known: Known, moment: tuple[int, int], place: str) -> None:
        """Recover from ``image``, check the recovered state, and append one more entry. Also check the states that a
        crash during this work can leave.
        """
        disk = SimDisk(image)
        expected = (known._replace(more_openings=1), "recovering")

        def between(operation: str) -> None:
            self._boundaries += 1
            now, phase = expected
            for kind, left in crash_states(disk, place):
                if self._is_new(left, (*moment, phase), f"again-{kind}"):
                    self._tell(f"{place}, then {operation}: {kind}", judge(SimDisk(left), ROOT, now))

        def expect(states: tuple[State, ...], phase: str) -> None:
            nonlocal expected
            expected = (Known(states, found.directory.instance_id), f"{phase} {number}")

        if self._again_every and self._first % self._again_every == 0:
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


def _quiet() -> AbstractContextManager[None]:
    return logging_to(lambda level, event: None)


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
