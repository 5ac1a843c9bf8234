"""Runs a machine in memory through the adapter that a node uses, and checks that its snapshots restore its state."""

import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from ....machines.hosts.memory.state import EmbeddedMachine
from ....raft.core.entry import EntryKind
from ....raft.node.snapshot_format import decode_snapshot, encode_snapshot
from ..factories import make_machine
from .flat import Flat, flatten
from .script import Script, StateMachineFaulty, Trace, digest_of, only


class _Run:
    """One machine, and how many of the entries it has applied."""

    def __init__(self, script: Script, root: Path, position: int = 0) -> None:
        self._script = script
        self._machine = make_machine(script.make, Path(tempfile.mkdtemp(dir=root), "state"))
        commands, self._results = script.codecs(self._machine)
        self.adapter = EmbeddedMachine(self._machine, commands, self._results)
        self.adapter.rejects = False  # The check looks at the cause of a rejection.
        self.position = 0
        self.advance(position)

    def step(self) -> Flat:
        self.position += 1
        return self._script.apply(self.position, self.adapter, self._results)

    def advance(self, position: int) -> None:
        while self.position < position:
            self.step()

    def state(self) -> Flat:
        machine, select = self._machine, self._script.state
        digest = digest_of(machine, self.adapter)
        return flatten(machine if select is None else select(machine), "state") | digest


def trace(script: Script, root: Path) -> Trace:
    run, points = _Run(script, root), script.points
    return {0: run.state()} | {n: run.step() | (run.state() if n in points else {}) for n in range(1, script.end + 1)}


def check(script: Script, root: Path, expected: Trace) -> None:
    """The simplest case runs first, so that the error names the most basic fault."""
    points = script.points
    for point in points:
        _check_restore(script, root, expected, point, "the snapshot does not restore the state")
    for other, point in zip([points[-1], *points], points, strict=False):
        _check_restore(script, root, expected, point, "restore does not replace the earlier state", target_at=other)
    for point in points:
        _check_restore(script, root, expected, point, "the snapshot refers to state that changes later", late=True)


def _check_restore(
    script: Script, root: Path, expected: Trace, point: int, fault: str, *, target_at: int = 0, late: bool = False
) -> None:
    """Take a snapshot after ``point`` entries and restore it into a machine that has applied ``target_at`` entries.
    Then apply the remaining ones.
    """
    if script.version_at(target_at) > script.version_at(point):
        return  # No snapshot takes a node back to an earlier version.
    source, target, end = _Run(script, root, point), _Run(script, root, target_at), script.end
    kind = int(EntryKind.EMBEDDED)
    try:
        chunks = source.adapter.snapshot()
        if late:  # A real node reads a snapshot's chunks while it applies more commands.
            source.advance(end)
        with ThreadPoolExecutor(1) as thread:  # A real node writes and decodes a snapshot on another thread.
            stored = encode_snapshot([(kind, chunks)])
            prepared = thread.submit(lambda: decode_snapshot(stored, {kind: target.adapter.prepare})).result()
        target.adapter.adopt(prepared[kind])
    except Exception as error:
        raise StateMachineFaulty(f"{fault}: {script.after(point)}, saving or restoring raised {error!r}") from error
    target.position = point
    script.compare({point: only(expected[point], "state")}, {point: target.state()}, f"{fault}: once restored")
    later = {n: target.step() | (target.state() if n == end else {}) for n in range(point + 1, end + 1)}
    results = {n: only(expected[n], "result") if n < end else expected[n] for n in later}
    script.compare(results, later, f"{fault}: restored from {script.name(point)}")
