"""Compares this core's states with those that etcd-io/raft recorded for its interaction tests."""

import gc
import importlib.util
import sys
import warnings
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import pytest

from .adapter import NOT_APPLICABLE, Adapter

FIELDS = ["role", "term", "vote", "commit", "lead", "log", "config"]
POINTS_LEAST = 133
"""How often the 22 transcripts reach a state with no message in flight. A lower count means skipped comparisons."""


@pytest.fixture(scope="module")
def replay(conformance_folder: Path) -> Iterator[ModuleType]:
    """Import the replay tool that is shipped with the transcripts."""
    path = list(sys.path)
    spec = importlib.util.spec_from_file_location("conformance_replay", conformance_folder / "replay.py")
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    writes, sys.dont_write_bytecode = sys.dont_write_bytecode, True
    try:
        spec.loader.exec_module(module)
        yield module
    finally:
        sys.path[:] = path
        sys.dont_write_bytecode = writes


def _compare(replay: ModuleType, conformance_folder: Path, name: str) -> tuple[int, list[str]]:
    transcript = conformance_folder / "transcripts" / f"{name}.txt"
    states = conformance_folder / "states" / f"{name}.jsonl"
    with warnings.catch_warnings():
        # The replay tool does not close its files, and leaves that to the garbage collector.
        warnings.simplefilter("ignore", ResourceWarning)
        points, differences = replay.run(str(transcript), str(states), Adapter, "quiet", FIELDS)
        gc.collect()
    return points, differences


@pytest.mark.endure
def test_states_match_etcd_whenever_no_message_is_in_flight(replay: ModuleType, conformance_folder: Path) -> None:
    names = sorted(path.stem for path in (conformance_folder / "transcripts").glob("*.txt"))
    assert names
    points = 0
    for name in names:
        if name in NOT_APPLICABLE:
            continue
        compared, differences = _compare(replay, conformance_folder, name)
        assert not differences, "\n".join(differences)
        points += compared
    assert points >= POINTS_LEAST
