import pytest

from ..project.run_benchmark import run
from ..servers.program import require

pytestmark = [pytest.mark.endure, pytest.mark.servers]


def test_every_part_of_the_benchmark_runs():
    require("initdb", package="postgresql")
    text = run("benchmarks.sources", "--rounds", "1", "--seconds", "0.05", "--rows", "100", "--keep-rows", "1s")
    assert [text.count(each) for each in ("x pgqueuer", "x no trigger", "rows: leader")] == [9, 3, 3]


def test_the_benchmark_of_scheduled_rows_runs_on_both_databases():
    require("initdb", package="postgresql")
    text = run("benchmarks.scheduled", "--seconds", "0.01", "--rows", "100")
    assert [f"{kind}: 1 due rows" in text for kind in ("sqlite", "postgres")] == [True, True]
