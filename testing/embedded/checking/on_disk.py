"""Checks that a machine on disk keeps the promises of :class:`DiskStateMachine`."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from itertools import pairwise
from pathlib import Path

from .disk_run import DiskRun, bookmark_at
from .flat import Flat, difference
from .kills import Image, image_of
from .script import REJECTED, Script, StateMachineFaulty, Trace, only

BATCHES = 3
"""The checks that open many machines cut the entries into about this many batches."""
_INDEXES = (9, 10, 255, 256, 1 << 40)
"""Their order changes if they are stored as text, little-endian or in 32 bits."""


class _Interrupted(Exception):
    """Reading the chunks of a snapshot has failed."""


def recorded(script: Script, root: Path) -> Script:
    """The script with each entry as a leader would record it. All later runs replay these entries, as followers do."""
    script = replace(script, entries=list(script.entries))
    with DiskRun(script, root) as run:
        for number in range(1, script.end + 1):
            script.entries[number - 1] = run.record()
            run.advance(number)
    return script


def trace(script: Script, root: Path) -> Trace:
    """Apply each entry in a batch of its own."""
    with DiskRun(script, root) as run:
        if run.bookmarks:
            raise StateMachineFaulty("a new machine has bookmarks; keep all files at the path that `make` is given")
        found, points = {0: run.state()}, script.points
        for number in range(1, script.end + 1):
            result = run.step()
            run.commit()
            found[number] = result | (run.state() if number in points else {})
        return found


def check(script: Script, root: Path, expected: Trace) -> None:
    """The simplest case runs first, so that the error names the most basic fault."""
    checks, points = _Checks(script, root, expected), script.points
    cuts = sorted({points[(len(points) - 1) * n // BATCHES] for n in range(BATCHES + 1)})
    spans = {(max(first, script.batch_start(last)), last) for first, last in pairwise(cuts)}
    spans |= {(number - 1, number) for number in script.migrations[-BATCHES:]}
    with _fault("a rejected proposal leaves a trace"):
        checks.rejections()
    with _fault("the state depends on where batches end"):
        for ends in (points[-1:], points[1::2], points[2::2]):
            checks.batches(ends)
    with _fault("open() does not return the bookmarks from keep_from on, in order"):
        checks.bookmarks()
    cases: dict[str, Callable[[int, int], None]] = {
        "a committed batch does not survive a restart": checks.restart,
        "close() does not roll back an open batch": partial(checks.restart, in_batch=True),
        "a view does not show the state that was committed when it was entered": checks.views,
        "a batch and its bookmark are not atomic, or not durable after sync()": checks.killed_commit,
        "the snapshot does not restore the state": lambda _, last: checks.restore(0, last),
        "restore does not replace the earlier state and bookmarks": checks.restore,
        "restore does not roll back an open batch": partial(checks.restore, in_batch=True),
        "the snapshot refers to state that changes later": checks.late_snapshots,
        "a restore that fails does not keep the old state": checks.failed_restore,
        "restore is not atomic": checks.killed_restore,
    }
    for fault, case in cases.items():
        with _fault(fault):
            for first, last in sorted(spans):
                case(first, last)


@contextmanager
def _fault(what: str) -> Iterator[None]:
    try:
        yield
    except StateMachineFaulty as error:
        raise StateMachineFaulty(f"{what}: {error}") from error.__cause__


class _Checks:
    """Most checks begin with a machine that has committed ``first`` entries, and take it to ``last``."""

    def __init__(self, script: Script, root: Path, expected: Trace) -> None:
        self._script, self._expected = script, expected
        self._new = partial(DiskRun, script, root)

    @contextmanager
    def _at(self, position: int) -> Iterator[DiskRun]:
        with self._new() as run:
            run.advance(position)
            run.sync()
            yield run

    def _chunks(self, position: int) -> list[bytes]:
        with self._at(position) as run, run.snapshot() as read:
            return read()

    def _expect(self, number: int, found: Flat, root: str = "state") -> None:
        expected = only(self._expected[number], root)
        if "state_digest()" not in found:  # A view has no digest.
            expected.pop("state_digest()", None)
        if differs := difference(expected, found):
            raise StateMachineFaulty(f"{self._script.after(number)} {differs}")

    def _go_on(self, run: DiskRun, position: int) -> None:
        """Apply one batch, and compare its results and the state."""
        while run.position < position:
            self._expect(run.position + 1, run.step(), "result")
        run.advance(position)
        self._expect(position, run.state())

    def _reopen(self, run: DiskRun, *indexes: int) -> None:
        run.reopen()
        if run.bookmarks != _bookmarks(*indexes):
            raise StateMachineFaulty(f"open() returned {run.bookmarks} instead of {_bookmarks(*indexes)}")

    def rejections(self) -> None:
        points = self._script.points
        with self._new() as run:
            for number in range(1, self._script.end + 1):
                if REJECTED in self._expected[number]:
                    run.position += 1
                else:
                    self._expect(number, run.step(), "result")
                    run.commit()
                if number in points:
                    self._expect(number, run.state())

    def batches(self, ends: list[int]) -> None:
        with self._new() as run:
            for end in ends:
                self._go_on(run, end)

    def bookmarks(self) -> None:
        with self._new() as run:
            for index in _INDEXES:
                run.commit(index=index)
            run.sync()
            self._reopen(run, *_INDEXES)
            run.commit(index=_INDEXES[-1] + 1, keep_from=_INDEXES[2])
            run.sync()
            self._reopen(run, *_INDEXES[2:], _INDEXES[-1] + 1)

    def restart(self, first: int, last: int, *, in_batch: bool = False) -> None:
        committed = first if in_batch else last
        with self._at(committed) as run:
            run.advance(last, commit=False)
            self._reopen(run, committed)
            self._expect(committed, run.state())
            self._go_on(run, self._script.end)

    def views(self, first: int, last: int) -> None:
        with self._at(first) as run, run.view() as before:
            run.advance(last, commit=False)
            with run.view() as during:
                self._expect(first, during())
                run.commit()
                self._expect(first, during())
            self._expect(first, before())
            self._expect(last, run.state())

    def killed_commit(self, first: int, last: int) -> None:
        with self._at(first) as run:
            run.advance(last, commit=False)
            run.images = []
            run.commit(keep_from=last)
            self._recover(run.images, first, last)
            run.sync()
            self._recover([image_of(run.folder)], last)

    def _recover(self, images: list[Image], *positions: int) -> None:
        """Each image must hold the bookmark of one of the positions, and the state that belongs to it."""
        with _fault("after a kill"):
            for image in images:
                with self._new(image) as run:
                    if not (found := [each for each in positions if run.bookmarks == _bookmarks(each)]):
                        allowed = " or ".join(str(_bookmarks(each)) for each in positions)
                        raise StateMachineFaulty(f"open() returned {run.bookmarks} instead of {allowed}")
                    self._expect(found[0], run.state())

    def restore(self, first: int, last: int, *, in_batch: bool = False) -> None:
        end = self._script.end
        with self._at(first) as run:
            run.advance(last if in_batch else first, commit=False)
            run.restore(self._chunks(last), last)
            self._expect(last, run.state())
            self._go_on(run, end)
            run.sync()
            self._reopen(run, last, end)
            self._expect(end, run.state())

    def late_snapshots(self, first: int, last: int) -> None:
        if not first:
            return  # A node never copies the initial state.
        with self._at(first) as run, run.snapshot() as older:
            run.advance(last)
            with run.snapshot() as newer:
                run.advance(self._script.end)
                run.sync()
                copies = {last: newer()}
            copies[first] = older()
        for position, chunks in copies.items():
            with self._new() as target:
                target.restore(chunks, position)
                self._expect(position, target.state())

    def failed_restore(self, first: int, last: int) -> None:
        chunks = self._chunks(last)
        for count in sorted({0, len(chunks) // 2, len(chunks)}):  # A checksum fails only after the last chunk.
            with self._at(first) as run:
                try:
                    run.restore(_interrupted(chunks[:count]), last)
                except StateMachineFaulty as error:
                    if not isinstance(error.__cause__, _Interrupted):
                        raise
                else:
                    raise StateMachineFaulty("restore() must read all chunks, and re-raise an error of that")
                self._expect(first, run.state())
                self._reopen(run, first)
                self._expect(first, run.state())

    def killed_restore(self, first: int, last: int) -> None:
        with self._at(first) as run:
            run.images = []
            run.restore(self._chunks(last), last)
            self._recover(run.images, first, last)


def _bookmarks(*indexes: int) -> list[bytes]:
    return [bookmark_at(index) for index in sorted(set(indexes) - {0})]


def _interrupted(chunks: list[bytes]) -> Iterator[bytes]:
    yield from chunks
    raise _Interrupted
