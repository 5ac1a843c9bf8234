"""Runs a benchmark module in a subprocess."""

import os
import sys

from ..processes import run_process
from .tree import ROOT


def run(*arguments: str) -> str:
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "src"), "BENCH_OTHERS_MAX": "1"}
    finished = run_process([sys.executable, "-m", *arguments], cwd=ROOT, env=environment, timeout=240)
    return finished.stdout
