"""Smoke tests of the benchmarks. They check the output's form, not its figures, which depend on the machine."""

import asyncio
import importlib
import json
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from .run_benchmark import run
from .tree import ROOT

pytestmark = pytest.mark.endure


def test_the_comparison_measures_both_systems_in_one_run(tmp_path: Path) -> None:
    report = tmp_path / "report.json"
    text = run("benchmarks.compare", "--rounds", "1", "--seconds", "0.3", "--submitters", "1,16", "--json", str(report))
    rows = json.loads(report.read_text())["rows"]
    # CI installs etcd and h2load. If they are missing, the benchmark says how to install them.
    systems = {"log", "tls", "outbox", "done", "etcd"}
    assert {row["what"] for row in rows if row["submitters"] == 16} == systems, (
        "apt-get install etcd-server nghttp2-client"
    )
    assert all(row["rate"] > 0 and 0 < row["p50_ms"] <= row["p99_ms"] for row in rows)
    assert all(row["ratio_to_etcd"] == 1.0 for row in rows if row["what"] == "etcd")
    assert "x etcd" in text


def test_a_lone_command_is_timed_beside_another_version() -> None:
    text = run("benchmarks.lone", "--rounds", "1", "--seconds", "0.1", "--beside", ".")
    assert [line.split(":")[0] for line in text.splitlines()[1::2]] == ["fenced", "keyed"]
    assert text.count("times the other version's") == 2


@pytest.mark.servers
def test_outbox_benchmark_measures_and_audits_each_database(tmp_path: Path) -> None:
    report = tmp_path / "report.json"
    command = ("benchmarks.outbox", "--rounds", "1", "--seconds", "0.3", "--submitters", "1,16")
    text = run(*command, "--json", str(report))
    found = json.loads(report.read_text())
    assert len(found["rows"]) == 10, "apt-get install --no-install-recommends postgresql"
    assert all(row["rate"] > 0 and 0 < row["p50_ms"] <= row["p99_ms"] for row in found["rows"])
    assert [row["ratio_to_log"] for row in found["rows"] if row["what"].startswith("plain")] == [1.0, 1.0]
    # Each database is measured several times, and each measurement has its own warm-up commands.
    assert all(count > 2 * 50 for count in found["exactly_once"].values())
    assert set(found["exactly_once"]) == {"sqlite", "table", "ordered"}
    assert "x log" in text


def test_missing_or_duplicate_row_fails_the_benchmark(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(str(ROOT))
    outbox = importlib.import_module("benchmarks.outbox")
    (tmp_path / "cluster").mkdir()
    with closing(sqlite3.connect(tmp_path / "cluster" / "ledger.db", isolation_level=None)) as ledger:
        ledger.execute("CREATE TABLE entries (operation_id TEXT)")
        ledger.execute("INSERT INTO entries VALUES ('a'), ('b')")
        (tmp_path / "acknowledged-sqlite").write_text("a\nb\n")
        assert asyncio.run(outbox.check(tmp_path, ["sqlite"], "")) == {"sqlite": 2}
        ledger.execute("INSERT INTO entries VALUES ('b')")
        with pytest.raises(RuntimeError, match=r"sqlite: 0 acknowledged .* 1 rows"):
            asyncio.run(outbox.check(tmp_path, ["sqlite"], ""))
        ledger.execute("DELETE FROM entries WHERE operation_id = 'b'")
        with pytest.raises(RuntimeError, match=r"sqlite: 1 acknowledged .* 0 rows"):
            asyncio.run(outbox.check(tmp_path, ["sqlite"], ""))


def test_large_payloads_are_compared_with_the_disk() -> None:
    assert "of the disk" in run("benchmarks.large", "--count", "20")


def test_files_with_lanes_are_compared_with_a_file_without() -> None:
    assert run("benchmarks.bulk", "--rounds", "1", "--lines", "50", "--lanes", "8").count("x no lanes") == 4


def test_cancelling_a_file_is_compared_with_submitting_it() -> None:
    assert "cancel / submit" in run("benchmarks.cancel", "--rounds", "1", "--lines", "50")


def test_a_run_with_a_results_file_is_compared_with_one_without() -> None:
    text = run("benchmarks.bulk_results", "--rounds", "1", "--rows", "50", "--large", "100", "--checked", "50")
    assert (text.count("x the rate"), text.count("MiB with --results")) == (1, 2)


def test_http_api_is_compared_with_the_etcd_gateway() -> None:
    assert "x etcd at 64 connections" in run("benchmarks.http", "--rounds", "1", "--requests", "256")


@pytest.mark.servers
def test_effects_are_compared_with_a_bare_client() -> None:
    text = run("benchmarks.effects", "--rounds", "1", "--seconds", "0.3", "--only", "tls,nats,block2")
    rows = [line.split()[:3] for line in text.splitlines()[2:]]
    assert rows == [["tls", "256", "100"], ["nats", "16", "0"], ["block2", "64", "100"]]


@pytest.mark.servers
def test_workers_are_compared_with_dbos_and_restate_is_skipped_without_its_program(monkeypatch) -> None:
    monkeypatch.setenv("RESTATE_SERVER", "no-such-program")
    sizes = ("--rounds", "1", "--seconds", "0.1", "--outstanding", "4")
    _, skipped, _, *rows = run("benchmarks.workers", "--only", "batches,restate-4,dbos", *sizes).splitlines()
    assert skipped.startswith("Restate is skipped: set RESTATE_SERVER")
    assert [row.split()[:2] for row in rows] == [["batches", "4"], ["dbos", "4"]]


@pytest.mark.servers
def test_orders_are_paid_once_with_every_framework_and_with_dbos() -> None:
    rows = run("benchmarks.orders", "--rounds", "1", "--orders", "10").splitlines()[2:]
    assert [row.split()[0] for row in rows] == ["sqlalchemy", "async", "django", "dbos", "bare"]


async def test_restate_is_never_started_beside_a_real_network(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(str(ROOT))
    systems = importlib.import_module("benchmarks.worker_systems")
    monkeypatch.setenv("RESTATE_SERVER", "false")
    monkeypatch.setattr("socket.if_nameindex", lambda: [(1, "lo"), (2, "eth0")])
    with pytest.raises(RuntimeError, match="only loopback"):
        async with systems.restate(tmp_path, 4):
            pass
    assert not list(tmp_path.iterdir())


async def test_benchmark_rounds_alternate_wait_for_an_idle_cpu_and_discard_disturbed_runs(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.syspath_prepend(str(ROOT))
    rounds = importlib.import_module("benchmarks.rounds")
    shares = iter([0.5, 0, 0.5])  # Other programs use the CPU before the first run, stop, and then disturb that run.
    monkeypatch.setattr(rounds.OtherPrograms, "share", lambda self: next(shares, 0))
    monkeypatch.setattr(rounds, "OTHERS_MAX", 0.1)
    runs = iter(range(1, 10))

    async def measure():
        return next(runs)

    assert await rounds.alternate({"a": measure, "b": measure}, 2) == {"a": [2, 5], "b": [3, 4]}


@pytest.mark.parametrize("fault", ["", "--freeze --timeout-ms 500"])
def test_failover_is_measured_for_both_systems(fault: str) -> None:
    ours, theirs = run("benchmarks.failover", "--rounds", "1", *fault.split()).splitlines()[1:]
    assert ours.startswith("fencepost  median")
    assert theirs.endswith("1.00 x etcd")


def test_the_stages_of_a_command_are_all_measured() -> None:
    text = run("benchmarks.stages", "--batch", "8", "--rounds", "3")
    for stage in ("check submissions", "apply commands", "SQLite transaction", "apply dispatch and outcome"):
        assert stage in text


def test_log_is_compared_with_the_raw_disk(tmp_path: Path) -> None:
    report = tmp_path / "report.json"
    command = ("benchmarks.storage", "--rounds", "2", "--seconds", "0.1", "--entries", "20000", "--batches", "1,16")
    text = run(*command, "--json", str(report))
    found = json.loads(report.read_text())
    rows = found["appending"]
    assert [(row["batch"], row["style"]) for row in rows] == [
        (1, "one at a time"), (1, "pipelined"), (16, "one at a time"), (16, "pipelined"),
    ]  # fmt: skip
    assert all(row["batches_per_s"] > 0 and row["raw_per_s"] > 0 and row["ratio_to_raw"] > 0 for row in rows)
    assert all(row["entries_per_s"] == row["batch"] * row["batches_per_s"] for row in rows)
    assert found["recovery"]["entries"] == 20_000
    assert found["recovery"]["entries_per_s"] > 0
    assert "x raw" in text


def test_embedded_nodes_are_compared_with_pysyncobj_and_etcd(tmp_path: Path) -> None:
    report = tmp_path / "report.json"
    run("benchmarks.embedded", "--rounds", "1", "--seconds", "0.2", "--callers", "8", "--json", str(report))
    rows = json.loads(report.read_text())["rows"]
    writers, readers = ["fencepost", "pysyncobj", "etcd"], ["fencepost", "etcd"]
    assert [list(row["rates"]) for row in rows] == [writers, writers, readers, readers]
    assert all(rate > 0 for row in rows for rate in row["rates"].values())


def test_sqlite_store_is_compared_with_etcd() -> None:
    assert run("benchmarks.store", "--rounds", "1", "--seconds", "0.2", "--callers", "8").count("x etcd") == 8


def test_another_checkout_is_measured_with_its_own_code(tmp_path: Path) -> None:
    package = tmp_path / "other/src/fencepost"
    package.mkdir(parents=True)
    (tmp_path / "other/benchmarks").symlink_to(ROOT / "benchmarks")
    own = ROOT / "src/fencepost/__init__.py"
    marker = f"open({str(tmp_path / 'imported')!r}, 'a').write('.')"
    (package / "__init__.py").write_text(f"{own.read_text()}\n__path__[:] = [{str(own.parent)!r}]\n{marker}\n")
    options = "--rounds", "1", "--seconds", "0.2", "--callers", "8", "--beside", str(tmp_path / "other")
    assert run("benchmarks.machine_effects", *options).count("  other") == 4
    assert (tmp_path / "imported").read_text() == "." * 9


def test_sqlite_store_is_compared_with_itself() -> None:
    options = "--costs", "--rounds", "1", "--seconds", "0.5", "--callers", "8"
    assert run("benchmarks.store", *options).count("x without") == 8


def test_sqlite_store_is_restarted_and_joined() -> None:
    assert "a fourth node joins in" in run("benchmarks.store_size", "--megabytes", "1", "--restarts", "1", "--ids")


def test_log_is_restarted_read_and_joined() -> None:
    text = run("benchmarks.store_size", "--megabytes", "1", "--restarts", "1", "--log")
    assert "a read of a record, a stream" in text


def test_log_is_compared_with_etcd_and_jetstream() -> None:
    text = run("benchmarks.log", "--rounds", "1", "--seconds", "0.2", "--callers", "8")
    assert text.count("x etcd") == text.count("not synced") == 8


def test_effects_of_machines_are_compared_with_submissions() -> None:
    options = "--rounds", "1", "--seconds", "0.2", "--callers", "8"
    assert run("benchmarks.machine_effects", *options).count("x submit") == 6


@pytest.mark.parametrize("interfaces", ["client,sync,embedded,http", "cli,baseline", "page"])
def test_every_feature_gets_the_right_answers_through_every_interface(interfaces: str) -> None:
    if interfaces == "page" and not shutil.which("chromium"):
        pytest.skip("chromium is not installed")
    text = run("benchmarks.interfaces", "--sizes", "100", "--calls", "1", "--interfaces", interfaces)
    [row] = [line for line in text.splitlines() if line.startswith("| Cancel 100 |")]
    assert row.count(" / ") == len(set(interfaces.split(",")) - {"embedded", "baseline"})
