import pytest

from ...project.run_benchmark import run
from ...servers.program import require

pytestmark = [pytest.mark.endure, pytest.mark.servers]


def test_every_part_of_the_benchmark_runs():
    require("initdb", package="postgresql")
    text = run("benchmarks.sources", "--rounds", "1", "--seconds", "0.05", "--rows", "100")
    assert [text.count(each) for each in ("x pgqueuer", "x no trigger", "rows: leader")] == [7, 3, 3]
