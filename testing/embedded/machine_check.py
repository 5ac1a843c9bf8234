"""Checks that a state machine is deterministic, and that it keeps the promises of its protocol."""

import os
import pickle
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, overload

from ...api.proposals.codec import Codec, checked
from ...api.proposals.envelope import Envelope, encode_envelope, encode_version
from ...base.errors import ConfigurationError
from ...machines.applying.program import declared_version
from ...machines.engine import Engine
from ...machines.hosts.memory.reuse import check_methods
from ...machines.machine_codecs import codecs_of
from ...machines.protocols import ContextMachine, DiskStateMachine, StateMachine
from .checking import in_memory, on_disk
from .checking.script import Script, Trace
from .factories import Factory, make_machine, needs_argument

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
    trace = pickle.load(file)()
with open(sys.argv[1], "wb") as file:
    pickle.dump(trace, file)
"""


@overload
def check_state_machine[M: StateMachine[Any, Any] | ContextMachine[Any, Any]](
    make: Factory[M],
    examples: Iterable[Any],
    *,
    state: Callable[[M], object] | None = None,
    earlier: Mapping[int, Iterable[Any]] | None = None,
    commands: Codec[Any] | None = None,
    results: Codec[Any] | None = None,
    other_processes: bool = True,
    other_zones: bool = False,
) -> None: ...


@overload
def check_state_machine(
    make: Callable[[Path], DiskStateMachine[Any, Any]],
    examples: Iterable[Any],
    *,
    state: Callable[[Any], object] | None = None,
    earlier: Mapping[int, Iterable[Any]] | None = None,
    commands: Codec[Any] | None = None,
    results: Codec[Any] | None = None,
    other_processes: bool = True,
    other_zones: bool = False,
) -> None: ...


def check_state_machine(
    make: Callable[..., Any],
    examples: Iterable[Any],
    *,
    state: Callable[[Any], object] | None = None,
    earlier: Mapping[int, Iterable[Any]] | None = None,
    commands: Codec[Any] | None = None,
    results: Codec[Any] | None = None,
    other_processes: bool = True,
    other_zones: bool = False,
) -> None:
    """Apply the ``examples`` in order to machines from ``make``, and raise :class:`StateMachineFaulty` if they differ.

    The proposals are applied twice in this process, and in two others that have other hash seeds, a later date and,
    with ``other_zones``, other time zones. Snapshots are restored into new and used machines, which must then continue
    like the original.

    Results, enqueued commands, digests and all of the machine's attributes are compared. If some attributes may differ,
    such as a cache, pass ``state``, which returns what must not. ``commands`` and ``results`` are codecs, as for
    :class:`Node`. The other processes import ``make``, ``state`` and the codecs, so define them at module level, or
    else pass ``other_processes=False``. Only what the examples exercise can be found.

    The examples run under the machine's ``machine_version``. To give its migrations some data, pass ``earlier``, which
    maps older versions to the proposals that are applied under them.

    For a :class:`DiskStateMachine`, ``make`` takes a path, and ``state`` takes a view and returns its data. That is
    optional for SQLite and for plain values. The check also covers batches, bookmarks, rejections, views, restarts, and
    kills between the lines of ``commit`` and ``restore``. It cannot tell whether ``sync`` survives a loss of power.

    With ``apply_on="leader"``, the proposals are run as on a leader, and the checks replay what they have written.
    So they need not be deterministic.
    """
    with tempfile.TemporaryDirectory(prefix="fencepost-check-") as folder:
        root = Path(folder)
        first = make_machine(make, root / "state")
        check_methods(first)
        is_on_disk = isinstance(first, DiskStateMachine)
        if is_on_disk and not needs_argument(make):
            raise ConfigurationError(
                "the check needs new files for each machine on disk", next_step="give `make` one parameter, the path"
            )
        entries = _entries(first, codecs_of(first, commands, results)[0], list(examples), earlier or {})
        script = Script(make, entries, state, commands, results, is_on_disk)
        if isinstance(first, Engine) and first._on_leader:
            script = on_disk.recorded(script, root)
        trace = partial(on_disk.trace if is_on_disk else in_memory.trace, script, root)
        expected = trace()
        script.compare(expected, trace(), "not deterministic: in a second run")
        (on_disk.check if is_on_disk else in_memory.check)(script, root, expected)
        for hash_seed in _OTHER_ZONES if other_processes else ():
            where = "in a process with another hash seed and date"
            zone = {"TZ": _OTHER_ZONES[hash_seed]} if other_zones else {}
            script.compare(expected, _trace_elsewhere(trace, hash_seed, zone), f"not deterministic: {where}")


def _entries(machine: Any, codec: Codec[Any], examples: list[Any], earlier: Mapping[int, Iterable[Any]]) -> list[bytes]:
    if not examples:
        raise ConfigurationError("check_state_machine needs at least one proposal")
    newest = declared_version(machine)
    if unknown := [version for version in earlier if version not in range(1, newest)]:
        raise ConfigurationError(
            f"{unknown[0]!r} is not an earlier version of this machine, which has version {newest}"
        )
    entries = []
    for version in range(1, newest + 1):
        if version > 1:
            entries.append(encode_version(version))
        for each in examples if version == newest else earlier.get(version, ()):
            entries.append(encode_envelope(Envelope("", None, checked(codec, each, "proposal"))))
    return entries


def _trace_elsewhere(run: Callable[[], Trace], hash_seed: int, zone: dict[str, str]) -> Trace:
    remedy = (
        'define it at module level, call the check under `if __name__ == "__main__"`, or pass other_processes=False'
    )
    if _IN_CHILD in os.environ:
        raise ConfigurationError("importing the state machine starts the check again", next_step=remedy)
    try:
        pickled = pickle.dumps(run)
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
        trace: Trace = pickle.loads(exchange.read_bytes())
    return trace
