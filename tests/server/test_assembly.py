"""The parts that every node has are wired in server/assembly.py and nowhere else."""

import ast
from pathlib import Path

import pytest

from fencepost.jepsen.sim.node import SimNode
from fencepost.server import assembly
from fencepost.server.node import Server

ROOT = Path(__file__).resolve().parents[2]
ASSEMBLY = ROOT / "server/assembly.py"
PARTS = {
    name
    for name, value in vars(assembly).items()
    if isinstance(value, type)
    and value.__module__.startswith(
        (
            *("fencepost.raft.node", "fencepost.outbox.service", "fencepost.outbox.dispatch.coordinator"),
            *("fencepost.leases.service", "fencepost.api.handlers", "fencepost.api.access", "fencepost.api.router"),
            *("fencepost.server.peer_addresses", "fencepost.api.service", "fencepost.machines.proposals"),
        )
    )
} - {"Applier", "Lines"}  # Offline tools apply logs without a node, and Lines is a setting.


def wired_in(source):
    """Return the node components that ``source`` constructs or subclasses, and the node loop attributes it sets."""
    nodes = list(ast.walk(ast.parse(source)))
    aliases = {node.asname: node.name for node in nodes if isinstance(node, ast.alias)}

    def name(node):
        written = getattr(node, "attr", None) or getattr(node, "id", "")
        return aliases.get(written, written)

    made = {name(node.func) for node in nodes if isinstance(node, ast.Call)}
    made |= {name(base) for node in nodes if isinstance(node, ast.ClassDef) for base in node.bases}
    stores = [node for node in nodes if isinstance(node, ast.Attribute) and isinstance(node.ctx, ast.Store)]
    return (made & PARTS) | {f"loop.{node.attr}" for node in stores if name(node.value) == "loop"}


@pytest.mark.slow
def test_node_components_are_constructed_only_in_the_assembly_module():
    above = ("client", "machines", "sources", "server", "application", "embedded", "testing", "jepsen", "cli")
    paths = [path for folder in (*above, "benchmarks") for path in (ROOT / folder).rglob("*.py")]
    paths.append(ROOT / "tests/world.py")
    found = {path: parts for path in paths if (parts := wired_in(path.read_text()))}
    assert found.pop(ASSEMBLY) >= {"RaftLoop", "EffectsCoordinator", "ClientService", "SnapshotKeeper"}
    assert found == {}


@pytest.mark.parametrize(
    "source",
    [
        "RaftLoop(raft=raft)",
        "service.ClientService()",
        "from x import RaftLoop as Loop\nLoop()",
        "class Mine(EffectsCoordinator): ...",
        "node.loop.transport = mine",
    ],
)
def test_the_source_check_detects_code_that_wires_node_components(source):
    assert wired_in(source)


@pytest.mark.parametrize("kind", [Server, SimNode])
def test_no_subclass_overrides_a_step_of_assembling_a_node(kind):
    assert issubclass(kind, assembly.WiredNode)
    steps = {name: step for name, step in vars(assembly.WiredNode).items() if not name.startswith("__")}
    assert {name: getattr(kind, name) for name in steps} == steps
