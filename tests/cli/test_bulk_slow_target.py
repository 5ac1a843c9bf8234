"""Without a chosen timeout, a run goes on for as long as its commands keep finishing."""

import pytest

from .bulk_helpers import bulk, counts, write
from .nodes import LEDGER, Cluster

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("slow"), definitions=LEDGER + 'rate = "10/s"\n') as cluster:
        yield cluster


@pytest.fixture
def slow(running, monkeypatch):
    monkeypatch.setattr("fencepost.cli.bulk.submit.CLIENT_TIMEOUT_S", 1.0)
    running.begin_test()
    return running


def rows_of(name, count):
    return [{"id": f"{name}{number}", "lane": ("a", "b", None)[number % 3]} for number in range(count)]


def test_a_run_outlasts_the_default_timeout_and_then_gives_up_on_a_stuck_line(slow, tmp_path):
    slow.tap.unanswered.add("stuck")
    code, body = bulk(slow, write(tmp_path / "rows", [{"id": "stuck"}, *rows_of("long", 28)]), "--lane-field", "lane")
    assert (code, counts(body), body["stopped"]) == (5, {"done": 28, "unknown": 1}, "at line 1: OUTCOME_UNKNOWN")


def test_a_chosen_timeout_limits_each_line(slow, tmp_path):
    code, body = bulk(slow, write(tmp_path / "rows", rows_of("chosen", 30)), "--timeout", "500ms")
    assert (code, body["unknown"] > 0) == (5, True)
