"""A seed gives the same run in any process, whatever Python's hash seed is."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from ...processes import start_process
from ...sources.recovering import working_shop
from .observers import SECOND, running_world
from .scripted_run import run_script

pytestmark = pytest.mark.endure

ROOT = Path(__file__).resolve().parents[3]


def elsewhere(seed: int, hash_seed: str) -> subprocess.Popen[str]:
    """Start the same run in a subprocess, which prints its digest."""
    return start_process(
        [
            sys.executable,
            "-c",
            f"from tests.jepsen.sim.scripted_run import run_script; print(run_script({seed}).digest)",
        ],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": f"{ROOT / 'src'}{os.pathsep}{ROOT}"},
        stdout=subprocess.PIPE,
        text=True,
    )


def test_run_with_every_fault_is_same_in_another_process() -> None:
    with elsewhere(5, "2" if os.environ.get("PYTHONHASHSEED") == "1" else "1") as process:
        here = run_script(5)
        assert process.communicate()[0].strip() == here.digest
    assert process.returncode == 0
    # Make sure that the compared runs were not trivial.
    assert here.done >= 20
    assert len(set(here.hashes.values())) == 1
    for count in ("lost", "copied", "kept", "damaged"):
        assert here.counts[count] > 0, count


def test_digest_depends_on_seed_and_workload() -> None:
    digests = []
    for seed, job in ((1, "a"), (1, "a"), (2, "a"), (1, "b")):
        with running_world(seed) as world:
            world.client().submit(job)
            world.run_for(SECOND)
            digests.append(world.trace.digest())
    first, again, other_seed, other_job = digests
    assert first == again
    assert len({first, other_seed, other_job}) == 3


def test_a_release_waits_for_no_real_thread(monkeypatch) -> None:
    """Virtual time would run on while such a thread waits for the processor."""
    started = []
    monkeypatch.setattr("threading.Thread.start", lambda thread: started.append(thread.name))
    with working_shop() as shop:
        shop.recover(shop.incarnation + 1)
        shop.work()
        assert (started, shop.releaser.is_done) == ([], True)


def test_the_relays_need_no_real_thread_even_without_a_source(monkeypatch) -> None:
    """A release runs its checks there."""
    started, ended = [], []
    monkeypatch.setattr("threading.Thread.start", lambda thread: started.append(thread.name))

    async def check() -> str:
        return "checked"

    with running_world() as world:
        leader = world.leader()
        leader.process.loop.call_soon(lambda: leader.sources.runtime.run(check, lambda *each: ended.append(each)))
        world.run_for(SECOND)
    assert (started, ended) == ([], [("checked", None)])
