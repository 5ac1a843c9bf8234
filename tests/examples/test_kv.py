"""examples/kv: what was set is read on every node, and nothing is lost with one."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.house.tree import ROOT

from .programs import copied, running


def test_it_has_under_a_hundred_lines() -> None:
    assert len((ROOT / "examples" / "kv" / "kv.py").read_text(encoding="utf-8").splitlines()) < 100


@pytest.mark.endure
def test_nothing_is_lost_with_nodes_that_are_killed(tmp_path: Path) -> None:
    place = copied("kv", tmp_path)
    with running(place) as processes:
        for name in ("n1", "n2", "n3"):
            processes.start(name, "kv.py", "serve", name)
        assert processes.run("kv.py", "ask", "get", "count") == "null\n"
        assert processes.run("kv.py", "ask", "set", "count", "0") == "true\n"
        for number in range(3):
            name = f"n{number % 3 + 1}"
            processes.kill(name)
            assert processes.run("kv.py", "ask", "swap", "count", str(number), str(number + 1)) == "true\n"
            processes.start(name, "kv.py", "serve", name)
        assert processes.run("kv.py", "ask", "swap", "count", "0", "lost") == "false\n"
        assert json.loads(processes.run("kv.py", "ask", "get", "count")) == "3"
