"""What the same job costs a program without fencepost."""

import resource
import subprocess
import sys
from pathlib import Path
from typing import Any

from benchmarks.interfaces.timing import Interface

VACUUM = "import sqlite3, sys; sqlite3.connect(sys.argv[1]).execute('VACUUM INTO ?', [sys.argv[2]])"
COPY = "import os, shutil, sys; os.fsync(os.open(shutil.copy(*sys.argv[1:]), os.O_RDONLY))"


class Programs(Interface):
    """Each call starts a program, and only those programs are counted.

    Linux begins a child's peak memory at that of its parent, so no figure is below about 20 MB.
    """

    def processor_s(self) -> float:
        return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])

    def peak_bytes(self) -> int:
        return resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss * 1024


class Caller(Programs):
    def start(self, _: None) -> bool:
        return bool(subprocess.check_output([sys.executable, "-P", "-c", "print(1)"]))

    def restore(self, given: dict[str, Any]) -> bool:
        subprocess.check_call([sys.executable, "-P", "-c", COPY, given["file"], given["out"]])
        return Path(given["out"]).stat().st_size > 0

    def export(self, given: dict[str, Any]) -> bool:
        subprocess.check_call([sys.executable, "-P", "-c", VACUUM, given["plain"], given["out"]])
        return Path(given["out"]).stat().st_size > 0

    import_ = export
