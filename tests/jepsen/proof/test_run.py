"""Whole simulated runs: seeds, initial states, single faults, determinism and shrinking."""

import os
import sys
from pathlib import Path

import pytest

from fencepost.base.units import SECOND
from fencepost.jepsen.proof.faults import KINDS
from fencepost.jepsen.proof.initial_states import INITIAL_STATES
from fencepost.jepsen.proof.plan import Fault, Plan, from_json
from fencepost.jepsen.proof.replay import replay_command, run_plan, shrink
from fencepost.jepsen.proof.schedule import DISASTERS, SHORT, Focus, Scale, plan_of
from fencepost.jepsen.rigs.proof.measures import measure

from ...cli import running
from ...processes import run_process

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]
BRIEF = Scale(safety_ns=6 * SECOND, quiet_heartbeats=6)

DIGESTS = """
import zlib
from fencepost.jepsen.proof.initial_states import INITIAL_STATES
from fencepost.jepsen.proof.replay import run_plan
from fencepost.jepsen.proof.run import Run
from fencepost.jepsen.proof.schedule import SHORT, plan_of
for seed in (3, 4):
    result, run = run_plan(plan_of(seed, SHORT))
    print(result.digest, result.events, result.virtual_ns, sorted(result.faults.items()), result.failure)
for name in INITIAL_STATES:
    plan = plan_of(3, SHORT)
    settings = {**plan.settings, "resources": "ledger keyed naked"}
    disks = [host.disk for host in Run(plan._replace(hard_state=name, nodes=5, settings=settings)).world.hosts.values()]
    print(name, [zlib.crc32(disk.read(path)) for disk in disks for path in disk.files()])
"""


def digests(hash_seed: str) -> str:
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": str(ROOT / "src")}
    done = run_process([sys.executable, "-c", DIGESTS], env=environment)
    return done.stdout


@pytest.mark.endure
def test_seed_gives_same_run_under_any_hash_seed() -> None:
    assert digests("1") == digests("2") != ""


@pytest.mark.parametrize("seed", range(1, 4))
def test_first_seeds_pass(seed: int) -> None:
    result, run = run_plan(plan_of(seed, SHORT))
    assert result.failure is None, result.failure and result.failure.text
    measured = measure(result, run)
    assert measured.histories
    assert measured.operations


@pytest.mark.endure
@pytest.mark.parametrize("name", sorted(INITIAL_STATES))
def test_cluster_recovers_from_each_initial_state(name: str) -> None:
    plan = plan_of(11, BRIEF)._replace(hard_state=name, faults=())
    needs = [each for each in INITIAL_STATES[name].needs if each not in str(plan.settings["resources"])]
    settings = {**plan.settings, "resources": " ".join([str(plan.settings["resources"]), *needs])}
    result, _ = run_plan(plan._replace(settings=settings))
    assert result.failure is None, result.failure and result.failure.text


@pytest.mark.endure
@pytest.mark.parametrize("path", sorted(Path(__file__).with_name("plans").glob("*.json")), ids=lambda path: path.stem)
def test_saved_plan_that_once_failed_now_passes(path: Path) -> None:
    result, _ = run_plan(from_json(path.read_text(encoding="utf-8")))
    assert result.failure is None, result.failure and result.failure.text


@pytest.mark.parametrize("kind", DISASTERS)
def test_cluster_continues_after_a_disaster(kind: str) -> None:
    focus = Focus(kind, {"resources": "ledger naked", "think_ms": 300})
    plan = plan_of(1, BRIEF, focus=focus)._replace(hard_state="", safety_ns=8 * SECOND)
    result, run = run_plan(plan._replace(faults=(plan.faults[0]._replace(at_ns=6 * SECOND),)))
    assert result.failure is None, result.failure and result.failure.text
    assert result.faults[kind] == 1
    assert [node.directory.incarnation for node in run.world.members()] == [2, 2, 2]


def happened(nodes: int, *faults: tuple[str, dict]) -> set[str]:
    """Run these faults two seconds apart, and return the kinds that took effect."""
    focus = Focus("source.restore", {"level": 9, "resources": "ledger", "think_ms": 3000}, nodes=nodes)
    timed = tuple(Fault((4 + 2 * place) * SECOND, *fault) for place, fault in enumerate(faults))
    result, _ = run_plan(plan_of(1, BRIEF, focus=focus)._replace(hard_state="", safety_ns=9 * SECOND, faults=timed))
    assert result.failure is None, result.failure and result.failure.text
    return set(result.faults)


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize(
    "fault",
    [
        ("cluster.wrong-disks", {"disks": "empty", "due_s": 30}),
        ("cluster.wrong-disks", {"disks": "older", "due_s": 30}),
        ("source.restore", {"to": "backup", "effects": 0, "nodes": "killed", "cancel": 0, "pick": 0}),
        ("source.restore", {"to": "standby", "effects": 1, "nodes": "leader-killed", "cancel": 1, "pick": 0}),
        ("source.restore", {"to": "idle-standby", "effects": 1, "nodes": "running", "cancel": 0, "pick": 0}),
    ],
)
def test_what_a_log_or_a_database_has_forgotten_is_noticed_and_repaired(nodes, fault) -> None:
    assert fault[0] in happened(nodes, fault)


def test_disk_that_is_damaged_and_then_wiped_owes_no_log() -> None:
    rot = {"role": "follower", "pick": 0, "place": 0, "mask": 55, "for_ns": SECOND}
    assert {"disk.rot", "cluster.lose-volumes"} <= happened(3, ("disk.rot", rot), ("cluster.lose-volumes", {"pick": 0}))


def test_replay_gives_the_reason_of_a_violation_unasked() -> None:
    result = running.run("jepsen", "replay", "4", "--faults", "none", "--mutant", "resources are not claimed")
    assert "PropertyViolated: activation barrier: " in result.stderr


def one_fault(kind: str) -> Plan:
    """A plan with a single fault of this kind, whose parameters come from the first seed that has one."""
    for seed in range(1, 2000):
        plan = plan_of(seed, BRIEF)
        places = [place for place, fault in enumerate(plan.faults) if fault.kind == kind]
        if places:
            fault = plan.faults[places[0]]
            return plan._replace(hard_state="", faults=(Fault(3 * SECOND, kind, fault.parameters),))
    raise AssertionError(f"no seed has {kind}")


@pytest.mark.endure
@pytest.mark.parametrize("kind", sorted(KINDS))
def test_cluster_survives_each_fault_alone(kind: str) -> None:
    result, _ = run_plan(one_fault(kind))
    assert result.failure is None, result.failure and result.failure.text


def test_removing_fault_keeps_earlier_events() -> None:
    """Two runs that differ in one fault are identical up to the time of that fault."""
    plan = plan_of(5, BRIEF)
    late = plan.faults[-1].at_ns
    _, whole = run_plan(plan._replace(safety_ns=late - 1, quiet_ns=0))
    _, without = run_plan(plan.keeping(range(len(plan.faults) - 1))._replace(safety_ns=late - 1, quiet_ns=0))
    assert whole.world.trace.digest() == without.world.trace.digest()


@pytest.mark.endure
def test_failing_seed_shrinks_to_same_failure() -> None:
    """A mutant causes the failure, so the shrunk plan needs no faults at all."""
    mutant = "resources are not claimed"
    plan = plan_of(4, SHORT)
    result, _ = run_plan(plan, mutant=mutant)
    assert result.failure is not None
    small = shrink(plan, result.failure, mutant=mutant, tries_max=15)
    assert small.failure.about == result.failure.about == "activation barrier"
    assert len(small.plan.faults) < len(plan.faults)
    assert "--faults none" in replay_command(small.plan, mutant=mutant)
    again, _ = run_plan(small.plan, mutant=mutant)
    assert again.failure == small.failure
