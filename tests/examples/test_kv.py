"""examples/kv: values survive killed nodes, and the read model catches up."""

import asyncio
import json
import sys
from pathlib import Path

import pytest

from fencepost.testing import Cluster, check_state_machine, simulate
from tests.project.tree import ROOT
from tests.waiting import eventually_async

from .programs import Processes, copied, module


def test_example_has_under_a_hundred_lines() -> None:
    assert len((ROOT / "examples" / "kv" / "kv.py").read_text(encoding="utf-8").splitlines()) < 100


@pytest.mark.endure
def test_values_survive_killed_nodes(tmp_path: Path) -> None:
    place = copied("kv", tmp_path)
    with Processes(place) as processes:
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


def test_read_model_resumes_after_a_restart_and_after_compaction(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    kv = module(ROOT / "examples" / "kv" / "kv.py")
    monkeypatch.setitem(sys.modules, "kv", kv)
    model = module(ROOT / "examples" / "kv" / "read_model.py")
    check_state_machine(kv.Store, [kv.Set("a", "1"), kv.Swap("a", "1", "2")], other_processes=False)
    rebuilds, rebuild = [], model.rebuild
    monkeypatch.setattr(model, "rebuild", lambda *arguments: rebuilds.append(1) or rebuild(*arguments))

    async def catch_up(cluster, green):
        await cluster.start("n3")
        following = asyncio.create_task(model.follow(cluster.nodes["n3"], cluster.machines["n3"]))
        await eventually_async(
            lambda: model.find("n3", "green") == green, within_s=20, what=f"{green} in the read model"
        )
        await cluster.stop("n3")
        await following

    async def main():
        async with Cluster(3, machine=kv.Store, snapshot_entries=30, retained_entries=0) as cluster:
            node = cluster.nodes["n1"]
            await node.propose(kv.Set("a", "green"), id="first")
            await catch_up(cluster, ["a"])
            await node.propose(kv.Swap("a", "green", "red"))
            await node.propose(kv.Set("a", "green"), id="first")  # A repeated id must not overwrite the newer value.
            await node.propose(kv.Set("b", "green"))
            await catch_up(cluster, ["b"])
            assert len(rebuilds) == 1
            for number in range(70):
                await node.propose(kv.Set("b", str(number)))
            await node.propose(kv.Set("c", "green"))
            await catch_up(cluster, ["c"])
            assert len(rebuilds) == 2

    simulate(main())
