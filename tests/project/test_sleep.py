"""No test waits by sleeping. Tests wait for an event or a line of output, or use a virtual clock."""

import ast
from collections.abc import Iterator

import pytest

from .tree import ROOT, files_of_the_tests

pytestmark = pytest.mark.slow

ALLOWED: dict[str, str] = {
    "tests/waiting.py::eventually": "the one place that polls: other processes give no event to wait for",
    "tests/cli/nodes.py::pay": "an effect that does not return until the test releases it",
    "tests/testing/virtual/test_loop.py::work": "on virtual time: that the loop can sleep is what is tested",
    "tests/testing/virtual/test_loop.py::other": "the same, by the other task of that test",
    "tests/end_to_end/test_incident.py::orders": "customers order at a steady pace; nobody waits by it",
    "tests/end_to_end/test_incident.py::phase_passes": "the time over which the provider counts requests",
    "tests/resources/http/test_real_servers.py::test_connections_expire_before_gunicorns": "the idle time is the test",
    "tests/raft/node/gated_resource.py::_travel": "the fake resource's latency, on virtual time",
    "tests/servers/http_api_program.py::act": "polls for the file with which a test releases a held request",
    "tests/embedded/test_backup.py::snapshot": "a state machine that blocks its node is what is tested",
    "tests/embedded/test_members.py::main": "on virtual time, until a leader gives up on a removed node",
    "tests/transport/peers/test_timeouts.py::main": "on virtual time: the length of a silence is what is tested",
    "tests/machines/test_machine_faults.py::run": "on virtual time, until a pause of the node is over",
    "tests/machines/disk/support.py::pass_time": "on virtual time, which it checks",
    "tests/outbox/dispatch/test_isolation.py::slowly": "the same, for some commands, on virtual time",
    "tests/sources/test_reading_losses.py::look_up": "a slow ledger's latency, on virtual time",
}
"""The allowed sleeps, as `file::function`, each with its reason."""

COMPAT = ROOT / "tests" / "compat"
"""Programs of users, which pytest does not run. They may import no helper of the tests, so they poll by themselves."""


def sleeps(source: str, file: str) -> Iterator[tuple[str, int]]:
    """Yield (`file::function`, line) for each call of sleep. `asyncio.sleep(0)` only yields and is not counted."""

    def walk(node: ast.AST, function: str) -> Iterator[tuple[str, int]]:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            function = node.name
        if isinstance(node, ast.Call):
            called = node.func
            name = called.attr if isinstance(called, ast.Attribute) else getattr(called, "id", "")
            yields = bool(node.args) and isinstance(node.args[0], ast.Constant) and node.args[0].value == 0
            if name == "sleep" and not yields:
                yield f"{file}::{function}", node.lineno
        for child in ast.iter_child_nodes(node):
            yield from walk(child, function)

    return walk(ast.parse(source if "sleep" in source else ""), "module")


def test_no_test_sleeps() -> None:
    found: list[str] = []
    for path in files_of_the_tests():
        if COMPAT in path.parents:
            continue
        file = path.relative_to(ROOT).as_posix()
        for place, line in sleeps(path.read_text(encoding="utf-8"), file):
            if place not in ALLOWED:
                found.append(f"{file}:{line} sleeps in {place.split('::')[1]}")
    assert not found, "\n".join(found)


def test_every_allowed_sleep_exists_and_has_a_reason() -> None:
    used = {
        place
        for path in files_of_the_tests()
        for place, _ in sleeps(path.read_text(encoding="utf-8"), path.relative_to(ROOT).as_posix())
    }
    assert set(ALLOWED) <= used
    assert all(len(reason) > 20 for reason in ALLOWED.values())


@pytest.mark.parametrize(
    "source", ["import time\ntime.sleep(1)", "from time import sleep\nsleep(0.1)", "await asyncio.sleep(x)"]
)
def test_a_planted_sleep_is_found(source: str) -> None:
    assert len(list(sleeps(f"async def f():\n    {source.splitlines()[-1]}", "x.py"))) == 1


def test_asyncio_sleep_of_zero_does_not_count_as_sleeping() -> None:
    assert not list(sleeps("async def f():\n    await asyncio.sleep(0)", "x.py"))
