"""Flips every bit and truncates at every length of a small data directory's files.

Each result is compared with the original: entries, term and vote, commit index, newest snapshot, known peer instances
and identity. As docs/formats.md promises, damage in the last record of the last segment is treated as a torn write and
truncated, and so is a missing end of that segment. Other damage to live data is refused with the file, offset and
index.
"""

import re
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from fencepost.base.errors import StorageCorrupt, StorageFormatUnknown
from fencepost.jepsen.crashes.judge import log_difference, opened
from fencepost.jepsen.crashes.plan import Plan, State, Writes, make_plan
from fencepost.jepsen.crashes.workload import Workload, small_preallocation
from fencepost.jepsen.sim.quiet import logging_to
from fencepost.storage.directory.reserve import RESERVE
from fencepost.storage.log.records import record_at
from fencepost.storage.log.segments import HEADER_BYTES, decode_segment_header
from fencepost.testing.virtual.files.disk import Image, SimDisk

pytestmark = pytest.mark.slow

ROOT = Path("/data/n1")
SEED, STEPS = 63, 14
STRIDE = 127
"""The quick run flips every 127th bit. The stride is prime, so it reaches every bit position within a byte."""

REFUSED, SAME, REPAIRED = "refused", "same", "repaired"


class Held(NamedTuple):
    """What a node finds in its files."""

    log: tuple[Any, ...]
    snapshot: Any
    contents: bytes
    rest: tuple[Any, ...]


class Files(NamedTuple):
    """A copy of a data directory's files, the state that they hold, and the position of the last log record."""

    image: Image
    held: Held
    before: tuple[State, ...]
    """The valid states of the log if its last record is lost."""
    earlier: tuple[State, ...]
    """The valid states of the log if several records are lost."""
    last_segment: str
    last_record: int
    end: int
    closed: bool


def find(image: Image, also: Callable[[Any], object] = lambda found: None) -> tuple[Held, Any]:
    """Open the directory as a node does, and let any error propagate."""
    with opened(SimDisk(image), ROOT) as found:
        log, directory, newest = found.recovered, found.directory, found.snapshots.newest()
        contents = b"" if newest is None else b"".join(found.snapshots.contents(newest))
        logged = (log.hard_state, log.previous_index, log.previous_term, tuple(found.entries), log.commit_index)
        identity = (directory.cluster_id, directory.incarnation, directory.node_id, directory.instance_id)
        rest = (*identity, directory.voters, directory.boot, directory.known_instances())
        return Held(logged, newest, contents, rest), also(found)


def live(*, closed: bool) -> Files:
    """Run a workload, then either close the store or kill it after its last write."""
    disk, plan = SimDisk({"/data": None}), make_plan(SEED, STEPS)
    image: Image = {}
    acknowledged = 0

    def acknowledge(count: int, what: str) -> None:
        nonlocal image, acknowledged
        if what.startswith("write"):
            image, acknowledged = disk.image(), count

    with logging_to(lambda level, event: None):
        Workload(plan, disk, ROOT, acknowledge).run()
        image = disk.image() if closed else image
        held, _ = find(image)
    last_segment = max(path for path in image if path.endswith(".log"))
    starts = record_starts(last_segment, image[last_segment] or b"")
    # A closed log ends with a seal record, which holds no entries, so losing the last record loses no data.
    before = acknowledged if closed else acknowledged - batch_of(plan, acknowledged)
    return Files(
        image,
        held,
        plan.states[before : acknowledged + 1],
        plan.states[: acknowledged + 1],
        last_segment,
        starts[-2],
        starts[-1],
        closed,
    )


def record_starts(path: str, content: bytes) -> list[int]:
    """Where each record of a segment begins, and where the last one ends."""
    seed = decode_segment_header(Path(path), content, 1).seed
    starts = [HEADER_BYTES]
    while (record := record_at(content, seed, starts[-1])) is not None:
        starts.append(record.end)
    assert len(starts) >= 2, path
    return starts


def batch_of(plan: Plan, acknowledged: int) -> int:
    """Return the number of writes in the last record."""
    last = next(step for step in reversed(plan.steps) if isinstance(step, Writes))
    assert plan.reach[acknowledged - 1] == acknowledged
    return len(last.writes)


@pytest.fixture(scope="module", params=["closed", "killed"])
def files(request: pytest.FixtureRequest) -> Iterator[Files]:
    with small_preallocation():
        yield live(closed=request.param == "closed")


def believed(files: Files) -> list[str]:
    """The files that recovery reads: all except the reserve, the lock and temporary files."""
    unread = (f"/{RESERVE}", "/lock", ".tmp")
    return sorted(path for path, content in files.image.items() if content and not path.endswith(unread))


def promised(files: Files, path: str, place: int, *, cut: bool) -> set[str]:
    """The allowed outcomes of a bit flip or, with ``cut``, a truncation at offset ``place``."""
    if path.endswith(".snapshot"):
        newest = max(each for each in files.image if each.endswith(".snapshot"))
        # A node never starts from the older snapshot, so damage to that file changes nothing.
        return {REFUSED} if path == newest else {SAME}
    if path != files.last_segment or place < HEADER_BYTES:
        return {REFUSED}
    if place >= files.end:
        return {SAME}
    if place >= files.last_record:
        return {REPAIRED, SAME}
    # A truncated file looks as if its end was never written, unless another file refers to the missing data.
    return {REPAIRED, REFUSED, SAME} if cut else {REFUSED}


def try_damage(files: Files, path: str, content: bytes, place: int, *, cut: bool) -> str:
    """Open the directory with the damaged file, assert that the outcome is allowed, and return it."""
    what = f"{path}, {'cut to' if cut else 'changed at'} byte {place}"
    possible = files.earlier if cut else files.before
    became, refusal = REFUSED, None
    try:
        found, differs = find(
            {**files.image, path: content},
            lambda opened: [log_difference(opened.recovered, opened.entries, state) for state in possible],
        )
    except (StorageCorrupt, StorageFormatUnknown) as error:
        refusal = error
    else:
        became = SAME if found == files.held else REPAIRED
        if became == REPAIRED:
            assert found._replace(log=()) == files.held._replace(log=()), what
            assert "" in differs, (what, differs)
    assert refusal is None or names_the_place(path, place, refusal), (what, refusal)
    assert became in promised(files, path, place, cut=cut), (what, became)
    return became


def names_the_place(path: str, place: int, error: StorageCorrupt | StorageFormatUnknown) -> bool:
    """Whether the error names the file and, for a segment, an index and an offset at or before the damage.

    Damage in one segment may only be detected in a later segment.
    """
    name = path.rpartition("/")[2]
    if not path.endswith(".log"):
        return name in error.message
    if isinstance(error, StorageFormatUnknown):
        return name in error.message
    told = re.search(r"(\d{16}\.log) is damaged at offset (\d+), log index (\d+):", error.message)
    if told is None:
        return f"{name} is damaged at offset 0: " in error.message
    return told[1] >= name and (told[1] > name or int(told[2]) <= place)


def damage_all(files: Files, stride: int) -> Counter[str]:
    """Flip every ``stride``-th bit of each file, and truncate it at every ``stride // 8``-th byte."""
    seen: Counter[str] = Counter()
    with logging_to(lambda level, event: None):
        for path in believed(files):
            content = files.image[path]
            assert content
            for bit in range(0, 8 * len(content), stride):
                place = bit // 8
                changed = content[:place] + bytes([content[place] ^ 1 << bit % 8]) + content[place + 1 :]
                seen[try_damage(files, path, changed, place, cut=False)] += 1
            for length in range(0, len(content), max(1, stride // 8)):
                seen[try_damage(files, path, content[:length], length, cut=True)] += 1
    return seen


@pytest.mark.scenario("S10")
def test_sampled_bit_flips_and_truncations_are_refused_or_repaired(files: Files) -> None:
    seen = damage_all(files, STRIDE)
    assert set(seen) >= {REFUSED, SAME}
    assert seen.total() > 500


@pytest.mark.scenario("S10")
@pytest.mark.endure
def test_every_bit_and_every_length_is_refused_or_repaired(files: Files, capsys: pytest.CaptureFixture[str]) -> None:
    """Flip every bit of the directory that a killed node leaves.

    A cleanly closed directory differs only by its final seal record, so only every seventh bit is flipped there.
    """
    stride = 7 if files.closed else 1
    seen = damage_all(files, stride)
    with capsys.disabled():
        print(f"\n{seen.total()} kinds of damage: {dict(seen)}")
    sizes = [len(files.image[path] or b"") for path in believed(files)]
    assert seen.total() == sum(size + (8 * size + stride - 1) // stride for size in sizes)


@pytest.mark.scenario("S09")
def test_log_of_a_killed_node_is_repaired_only_in_its_last_record() -> None:
    """Shows that the sample directory covers both cases: damage that is repaired, and damage that is refused."""
    with small_preallocation(), logging_to(lambda level, event: None):
        files = live(closed=False)
        content = files.image[files.last_segment]
        assert content
        assert HEADER_BYTES < files.last_record < files.end
        for place, became in ((0, REFUSED), (files.last_record - 1, REFUSED), (files.end - 1, REPAIRED)):
            changed = content[:place] + bytes([content[place] ^ 16]) + content[place + 1 :]
            assert try_damage(files, files.last_segment, changed, place, cut=False) == became
