"""Runs the workload and the recovery check on a real disk, for external crash-injection tools.

The workload prints a line that identifies the plan, then one numbered line per acknowledgement.
"""

import re
import shutil
from collections.abc import Callable
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import NamedTuple

from ...base.errors import FencepostError
from ...base.token import FencingToken
from ...raft.core.entry import Entry
from ...storage.disk import RealDisk
from ...testing.virtual.files.disk import Image
from ..sim.quiet import logging_to
from .explore import Explorer, probed, write_on
from .judge import Known, judge, judge_resource, known_after, leftovers, match, opened, refusal
from .plan import Claim, make_plan
from .workload import Resource, Workload, small_preallocation

NODE, LEDGER = "n1", "ledger.db"

_PLAN = re.compile(r"plan seed (\d+) steps (\d+)")
_INSTANCE = re.compile(r"1 open boot 1 instance ([0-9a-f]{32})")


class AcksInvalid(ValueError):
    """The text is not the output of a workload."""


class Acks(NamedTuple):
    seed: int
    steps: int
    acknowledged: int
    instance_id: str


def live_on(folder: Path, seed: int, steps: int, say: Callable[[str], None], *, threaded: bool) -> None:
    """Run a plan in an empty folder. ``say`` must flush each line before it returns."""
    say(f"plan seed {seed} steps {steps}")
    folder.mkdir(parents=True, exist_ok=True)
    with logging_to(lambda level, event: None), small_preallocation(), Resource(folder / LEDGER) as resource:
        workload = Workload(
            make_plan(seed, steps),
            RealDisk(),
            folder / NODE,
            lambda count, what: say(f"{count} {what}"),
            resource=resource,
            threaded=threaded,
        )
        workload.run()


def read_acks(text: str) -> Acks | None:
    """Parse the workload's output; None if it has no complete line. Raises AcksInvalid."""
    # Ignore an unterminated last line, which the crash may have cut short.
    lines = text.split("\n")[:-1]
    if not lines:
        return None
    begun = _PLAN.fullmatch(lines[0])
    if begun is None:
        raise AcksInvalid(f"line 1 names no plan: {lines[0][:80]!r}")
    for number, line in enumerate(lines[1:], start=1):
        if not line.startswith(f"{number} "):
            raise AcksInvalid(f"line {number + 1} is not the acknowledgement {number}: {line[:80]!r}")
    first = _INSTANCE.fullmatch(lines[1]) if len(lines) > 1 else None
    return Acks(int(begun[1]), int(begun[2]), len(lines) - 1, first[1] if first else "")


class Judgement(NamedTuple):
    acknowledged: int
    second_crashes: int
    """How many disk states were checked that came from a second crash, during recovery."""
    problems: list[str]


def judge_folder(folder: Path, acks: Acks | None) -> Judgement:
    """Check the recovery of a copy of ``folder``. It is recovered in memory with a crash at every disk operation, and
    then twice on the real disk.
    """
    known = Known(make_plan(0, 1).states[:1]) if acks is None else _known(acks)
    with logging_to(lambda level, event: None), small_preallocation():
        explorer = Explorer()
        explorer.recover(image_of(folder), known, "the recovery")
        with TemporaryDirectory(prefix="fencepost-") as scratch:
            copy = Path(scratch) / "copy"
            if folder.exists():
                shutil.copytree(folder, copy)
            else:
                # The crash came before anything was created.
                copy.mkdir()
            problems = [*explorer.problems, *_recover(copy, known)]
    return Judgement(0 if acks is None else acks.acknowledged, len(explorer.judged), problems)


def _known(acks: Acks) -> Known:
    plan = make_plan(acks.seed, acks.steps)
    if acks.acknowledged >= len(plan.states):
        raise AcksInvalid(f"{acks.acknowledged} acknowledgements, and the plan has {len(plan.states) - 1}")
    return known_after(plan, acks.acknowledged, acks.instance_id)


def image_of(folder: Path) -> Image:
    """Load the node's directory into a disk image, at the path that :class:`Explorer` expects."""
    found: Image = {"/data": None}
    root = folder / NODE
    for path in [root, *sorted(root.rglob("*"))] if root.exists() else []:
        name = f"/data/n1/{path.relative_to(root)}".removesuffix("/.")
        found[name] = None if path.is_dir() else path.read_bytes()
    return found


def _recover(folder: Path, known: Known) -> list[str]:
    disk, root = RealDisk(), folder / NODE
    try:
        with opened(disk, root, Random("second").randbytes) as found:
            number, problems = match(found, known)
            problems += leftovers(disk, root)
            boot, entries = found.directory.boot, found.entries
        problems += _recover_resource(folder / LEDGER, known, entries)
        if problems:
            return problems
        # Nothing was written since the first recovery, so a second recovery must find the same state. After that,
        # append an entry and check the state again.
        state = known.possible[number]._replace(opened=boot)
        with opened(disk, root) as again:
            _, problems = match(again, Known((state,), again.directory.instance_id))
            after = probed(state._replace(opened=again.directory.boot))
            write_on(again, after, lambda: None)
            last = Known((after,), again.directory.instance_id)
        return problems + judge(disk, root, last)
    except FencepostError as error:
        return [refusal(error)]


def _recover_resource(path: Path, known: Known, entries: list[Entry]) -> list[str]:
    """Open and check the resource twice, then claim it as the next leader would."""
    problems: list[str] = []
    for _ in range(2):
        with Resource(path):
            pass
        problems += judge_resource(path, known, entries)
    with Resource(path) as resource:
        resource.claim(Claim(FencingToken(1, 1 << 40)))
    return problems
