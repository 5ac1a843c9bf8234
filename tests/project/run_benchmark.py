"""Runs a benchmark module in a subprocess."""

import os
import subprocess
import sys

from .tree import ROOT


def run(*arguments: str) -> str:
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "src"), "BENCH_OTHERS_MAX": "1"}
    finished = subprocess.run(
        [sys.executable, "-m", *arguments], cwd=ROOT, env=environment, capture_output=True, text=True, timeout=240
    )
    assert finished.returncode == 0, finished.stderr
    return finished.stdout
