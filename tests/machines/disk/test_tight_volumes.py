"""Runs ``tight_volumes.py`` at a small size."""

import json
import sys
from pathlib import Path

import pytest

from ...processes import run_process

OWN_MOUNTS = ("unshare", "--map-root-user", "--mount", "--propagation", "private")


@pytest.mark.endure
@pytest.mark.parametrize("layout", [[], ["--apart"]], ids=["one volume", "two volumes"])
def test_a_fourth_node_joins_under_writes_with_room_for_one_copy(tmp_path, layout):
    if run_process(["sh", "-c", " ".join([*OWN_MOUNTS, "true"])], exits=None).returncode:
        pytest.skip("needs a mount namespace")
    program = [sys.executable, Path(__file__).with_name("tight_volumes.py"), tmp_path, *layout]
    facts = json.loads(run_process([*OWN_MOUNTS, *program], timeout=240, text=False).stdout)
    assert facts["used_before"] > 0.65
    assert max(facts["fullest"].values()) < 0.9
