"""Simulated disks for compaction tests: one in storage format 1, and one that changes while it is read."""

from pathlib import Path

from fencepost.testing.virtual.files.disk import SimDisk

from .world import ROOT

LOG = ROOT / "log"

FORMAT_1 = Path(__file__).parent / "format_1"
"""A data directory written in format 1, with three segments and 9 entries."""


class TrimmedMeanwhile(SimDisk):
    """A disk that switches from ``before`` to ``after`` when file ``at`` is read, as if a writer had run meanwhile."""

    def __init__(self, before: SimDisk, after: SimDisk, at: str) -> None:
        super().__init__()
        self.top = before.top
        self.after = after
        self.at = at

    def read(self, path: Path) -> bytes:
        if path.name == self.at:
            self.top = self.after.top
        return super().read(path)


def format_1() -> SimDisk:
    disk = SimDisk()
    disk.make_directory(ROOT.parent)
    disk.make_directory(ROOT)
    disk.make_directory(LOG)
    for path in sorted(FORMAT_1.rglob("*")):
        if path.is_file():
            target = ROOT / path.relative_to(FORMAT_1)
            disk.open(target, create=True).close()
            disk.poke(target, path.read_bytes())
    for directory in (ROOT.parent.parent, ROOT.parent, ROOT, LOG):
        disk.sync_directory(directory)
    return disk
