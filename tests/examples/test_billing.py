"""examples/billing: its form, and its one command. docs/testing.md runs its own tests."""

import ast
import json
import re
from collections import Counter
from contextlib import suppress

import pytest

from ..project.tree import ROOT, example_files
from ..waiting import eventually
from .programs import Processes, copied
from .shop import request

APPLICATION = {path.name: text for path, text in example_files("billing") if path.name in ("billing.py", "payments.py")}


def test_the_application_is_short_and_has_no_toml():
    assert sum(bool(line.strip()) for text in APPLICATION.values() for line in text.splitlines()) < 130
    assert [path for path, _ in example_files("billing") if path.suffix == ".toml"] == []


def test_no_name_is_in_a_string_twice_except_after_resource():
    nodes = [node for text in APPLICATION.values() for node in ast.walk(ast.parse(text))]
    excepted = [node.value for node in nodes if isinstance(node, ast.keyword) and node.arg == "resource"]
    strings = Counter(node.value for node in nodes if isinstance(node, ast.Constant) and node not in excepted)
    assert [strings[name] for name in ("app", "db", "stripe")] == [1, 1, 1]
    effects = re.findall(r"@outbox\.effect\(.*\n(?:async )?def (\w+)", APPLICATION["billing.py"])
    assert [strings[name] for name in effects] == [0, 0, 0]


@pytest.mark.endure
def test_it_passes_mypy_strict(tmp_path, monkeypatch):
    monkeypatch.setenv("MYPYPATH", str(ROOT / "src"))
    with Processes(copied("billing", tmp_path)) as processes:
        processes.run("-m", "mypy", "--strict", "--cache-dir", str(ROOT / ".venv/mypy-billing"), *APPLICATION)


@pytest.mark.slow
def test_one_command_runs_it_on_sqlite(tmp_path, monkeypatch):
    for name in ("DATABASE_URL", "STRIPE_URL", "BILLING_CLUSTER", "BILLING_PERIOD_S"):
        monkeypatch.delenv(name, raising=False)
    folder = copied("billing", tmp_path)
    web, provider = (re.search(r'ADDRESS = "(.*)"', (folder / f).read_text())[1] for f in ("run.py", "provider.py"))

    def get(address, path):
        with suppress(OSError):
            return json.loads(request(address, "GET", path)[1])

    with Processes(folder) as processes:
        processes.start("run", "run.py")
        eventually(lambda: get(web, "/subscriptions/1") == [], within_s=60, what="the start")
        customer = json.dumps({"email": "ada@example.org", "card": "good"})
        assert request(web, "POST", "/subscriptions", customer, {"Content-Type": "application/json"}) == (200, b"1")
        receipts = eventually(lambda: get(provider, "/receipts"), within_s=30, what="the receipt")
        assert receipts == [{"charge": "ch_1", "email": "ada@example.org"}]
        assert request(web, "DELETE", "/subscriptions/1")[0] == 200
        ended = ["succeeded", "cancelled"]
        eventually(lambda: get(web, "/subscriptions/1") == ended, within_s=30, what="the cancellation")
        assert "No new upgrade operations" in processes.run("-m", "alembic", "check")
    assert "Traceback" not in processes.said("run")
