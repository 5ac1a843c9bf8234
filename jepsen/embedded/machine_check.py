"""Checks that a state machine is deterministic, and that its snapshots restore its state.

The machine is driven through the adapter that a node uses, so codecs and snapshots are treated as in production.
"""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from ...base.errors import ConfigurationError
from ...raft.core.entry import Entry, EntryKind
from ...raft.node.apply.machines import CannotApply
from ...raft.node.snapshot_format import decode_snapshot, encode_snapshot
from ...runtime.embedding.admission import check_methods
from ...runtime.embedding.codec import Codec, checked, codecs_of
from ...runtime.embedding.envelope import Envelope, Status, decode_result, encode_envelope
from ...runtime.embedding.machine import EmbeddedMachine
from ...runtime.embedding.protocols import StateMachine
from .machine_state import Flat, difference, flatten

M = TypeVar("M", bound=StateMachine[Any, Any])

POINTS_MAX = 32
"""States are compared, and snapshots taken, at about this many points in the list of commands. Results are compared
after every command.
"""

_IN_CHILD = "FENCEPOST_CHECKING_MACHINE"
_OTHER_ZONES = {1: "EAST-13:45", 2: "WEST+10:30"}
"""The time zone of the process with each hash seed."""
# The child process shifts every clock that tells the date, by an amount that changes each part of a date and time.
_CHILD = """
import pickle, sys, time, time_machine
from multiprocessing.spawn import prepare
time_machine.travel(time.time() + 400 * 87_001).start()
with open(sys.argv[1], "rb") as file:
    prepare(pickle.load(file))
    trace = pickle.load(file).trace()
with open(sys.argv[1], "wb") as file:
    pickle.dump(trace, file)
"""


class StateMachineFaulty(AssertionError):
    """Raised by :func:`check_state_machine`. The message names the command and the value that differs."""


def check_state_machine(
    make: Callable[[], M],
    examples: Iterable[Any],
    *,
    state: Callable[[M], object] | None = None,
    commands: Codec[Any] | None = None,
    results: Codec[Any] | None = None,
    other_processes: bool = True,
    other_zones: bool = False,
) -> None:
    """Apply the ``examples`` in order to machines from ``make``, and raise :class:`StateMachineFaulty` if they differ.

    The commands are applied twice in this process, and in two others that have other hash seeds, a later date and,
    with ``other_zones``, other time zones. Snapshots are restored into new and used machines, which must then continue
    like the original.

    Results, digests and all of the machine's attributes are compared. If some attributes may differ, such as a cache,
    pass ``state``, which returns what must not. ``commands`` and ``results`` are codecs, as for :class:`Node`. The
    other processes import ``make``, ``state`` and the codecs, so define them at module level, or else pass
    ``other_processes=False``. Only what the examples exercise can be found.
    """
    first = make()
    check_methods(first)
    own = (commands, results) if commands and results else codecs_of(first)
    encoded = [checked(commands or own[0], each, "command") for each in examples]
    if not encoded:
        raise ConfigurationError("check_state_machine needs at least one command")
    script = _Script(make, encoded, state, commands, results)
    expected = script.trace()
    _compare(expected, script.trace(), "not deterministic: in a second run")
    _check_snapshots(script, expected)
    for hash_seed in _OTHER_ZONES if other_processes else ():
        where = "in a process with another hash seed and date"
        zone = {"TZ": _OTHER_ZONES[hash_seed]} if other_zones else {}
        _compare(expected, _trace_elsewhere(script, hash_seed, zone), f"not deterministic: {where}")


_Trace = dict[int, Flat]
"""Maps a number of applied commands to the last command's result and, for some numbers, the machine's state."""


@dataclass(frozen=True)
class _Script:
    make: Callable[[], Any]
    encoded: list[bytes]
    state: Callable[[Any], object] | None
    commands: Codec[Any] | None
    results: Codec[Any] | None

    @property
    def points(self) -> list[int]:
        return [*range(0, len(self.encoded), len(self.encoded) // POINTS_MAX + 1), len(self.encoded)]

    def trace(self) -> _Trace:
        run, points = _Run(self), self.points
        trace = {0: run.state()}
        for number in range(1, len(self.encoded) + 1):
            trace[number] = run.step() | (run.state() if number in points else {})
        return trace


class _Run:
    """One machine, and how many of the commands it has applied."""

    def __init__(self, script: _Script, position: int = 0) -> None:
        self._script = script
        self._machine = script.make()
        own = (script.commands, script.results) if script.commands and script.results else codecs_of(self._machine)
        self._results = script.results or own[1]
        self.adapter = EmbeddedMachine(self._machine, script.commands or own[0], self._results)
        self.position = 0
        self.advance(position)

    def step(self) -> Flat:
        data = encode_envelope(Envelope("", None, self._script.encoded[self.position]))
        self.position += 1
        try:
            verdict = decode_result(self.adapter.apply(Entry(self.position, 1, EntryKind.EMBEDDED, 0, data)))
            if verdict.status == Status.APPLIED:
                return flatten(self._results.decode(verdict.result), "result")
        except Exception as error:
            cause = error.__cause__ if isinstance(error, CannotApply) else error
            raise StateMachineFaulty(f"command {self.position} raised {cause!r}") from cause
        raise StateMachineFaulty(f"command {self.position} was applied, but {verdict.detail}")

    def advance(self, position: int) -> None:
        while self.position < position:
            self.step()

    def state(self) -> Flat:
        machine, select = self._machine, self._script.state
        try:
            self.adapter.state_digest()
        except Exception as error:
            raise StateMachineFaulty(f"state_digest() does not return bytes: {error!r}") from error
        digest = {"state_digest()": repr(machine.state_digest())} if hasattr(machine, "state_digest") else {}
        return flatten(machine if select is None else select(machine), "state") | digest


def _compare(expected: _Trace, found: _Trace, what: str) -> None:
    for number, values in found.items():
        if differs := difference(expected[number], values):
            raise StateMachineFaulty(f"{what}, after {number} commands {differs}")


def _check_snapshots(script: _Script, expected: _Trace) -> None:
    """Check that snapshots restore the state. The simplest case runs first, so that the error names the most basic
    fault.
    """
    points = script.points
    for point in points:
        _check_restore(script, expected, point, "the snapshot does not restore the state")
    for other, point in zip([points[-1], *points], points, strict=False):
        _check_restore(script, expected, point, "restore does not replace the earlier state", target_at=other)
    for point in points:
        _check_restore(script, expected, point, "the snapshot refers to state that changes later", late=True)


def _check_restore(
    script: _Script, expected: _Trace, point: int, fault: str, *, target_at: int = 0, late: bool = False
) -> None:
    """Take a snapshot after ``point`` commands and restore it into a machine that has applied ``target_at`` commands.
    Then apply the remaining commands.
    """
    source, target, end = _Run(script, point), _Run(script, target_at), len(script.encoded)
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
        raise StateMachineFaulty(f"{fault}: after {point} commands, saving or restoring raised {error!r}") from error
    target.position = point
    state = {path: value for path, value in expected[point].items() if not path.startswith("result")}
    _compare({point: state}, {point: target.state()}, f"{fault}: once restored")
    later = {n: target.step() | (target.state() if n == end else {}) for n in range(point + 1, end + 1)}
    results = {n: _results_only(expected[n]) if n < end else expected[n] for n in later}
    _compare(results, later, f"{fault}: restored from command {point}")


def _results_only(values: Flat) -> Flat:
    return {path: value for path, value in values.items() if path.startswith("result")}


def _trace_elsewhere(script: _Script, hash_seed: int, zone: dict[str, str]) -> _Trace:
    remedy = (
        'define it at module level, call the check under `if __name__ == "__main__"`, or pass other_processes=False'
    )
    if _IN_CHILD in os.environ:
        raise ConfigurationError("importing the state machine starts the check again", next_step=remedy)
    try:
        pickled = pickle.dumps(script)
    except (pickle.PicklingError, AttributeError, TypeError) as error:
        raise ConfigurationError(f"another process cannot import the machine: {error}", next_step=remedy) from error
    preparation: dict[str, object] = {"sys_path": [*sys.path, os.getcwd()]}
    if b"__main__" in pickled and (main := getattr(sys.modules["__main__"], "__file__", None)):
        preparation["init_main_from_path"] = main
    with tempfile.TemporaryDirectory() as folder:
        exchange = Path(folder) / "exchange"
        exchange.write_bytes(pickle.dumps(preparation) + pickled)
        environment = {**os.environ, "PYTHONHASHSEED": str(hash_seed), **zone, _IN_CHILD: "1"}
        ran = subprocess.run(
            [sys.executable, "-c", _CHILD, exchange], env=environment, capture_output=True, check=False
        )
        if ran.returncode:
            lines = ran.stderr.decode(errors="replace").splitlines()
            raise ConfigurationError("the machine failed in another process", tried=lines[-10:], next_step=remedy)
        trace: _Trace = pickle.loads(exchange.read_bytes())
    return trace
