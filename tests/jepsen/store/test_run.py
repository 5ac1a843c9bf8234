"""Short runs of the store on five real processes."""

import pytest

from fencepost.base.errors import CheckFailed
from fencepost.jepsen.rigs.cluster.preludes import (
    DISK_FORGETS_IDS,
    DISK_NEVER_INSTALLS,
    MARKS_ALWAYS_AGREE,
    NEVER_SCANS,
)
from fencepost.jepsen.rigs.store.run import run, run_careless, run_control
from fencepost.testing.cluster.network import LocalNetwork

pytestmark = [pytest.mark.slow, pytest.mark.servers]


def test_store_survives_each_fault_and_an_upgrade(tmp_path):
    outcome = run(tmp_path, seed=1, rounds=1, note=print)
    assert (outcome.summary, outcome.violations) == ("history ok", [])
    faults = {"kill": 1, "kill_all": 1, "freeze": 1, "partition": 1, "lose_state": 1, "upgrade": 5}
    assert faults.items() <= outcome.counts.items()


def test_stale_reads_are_rejected(tmp_path):
    assert run_control(tmp_path, seed=1, note=print).summary == "history illegal"


@pytest.mark.endure
def test_node_that_cannot_replay_the_leaders_sql_has_noticed_its_altered_file(tmp_path):
    # The release of a new field brings crashes, without which the run has too few retries to pass.
    outcome = run_careless(tmp_path, seed=2, mistakes=["used_row", "field"], note=print)
    assert (outcome.summary, outcome.violations, outcome.counts["used_row"]) == ("history ok", [], 1)


@pytest.mark.endure
@pytest.mark.parametrize("prelude", [DISK_FORGETS_IDS, DISK_NEVER_INSTALLS], ids=["ids", "installs"])
def test_planted_fault_is_caught(tmp_path, prelude):
    with pytest.raises(CheckFailed, match=r"and later with|ended by itself|no such table|no node answered") as raised:
        run(tmp_path, seed=1, rounds=2, note=print, prelude=prelude)
    if "no node answered" in str(raised.value):  # Nodes whose copies never help can leave too few for a verdict.
        assert any("its last copy has not helped" in each.read_text() for each in tmp_path.glob("n?.log"))


@pytest.mark.endure
@pytest.mark.parametrize(
    ("prelude", "mistake", "words"),
    [(MARKS_ALWAYS_AGREE, "logic", "the same rows|and later with"), (NEVER_SCANS, "unused_row", "the same rows")],
    ids=["marks", "scans"],
)
def test_difference_that_goes_unnoticed_fails_the_run(tmp_path, monkeypatch, prelude, mistake, words):
    monkeypatch.setattr("fencepost.jepsen.rigs.store.careless.WITHIN_S", 30)
    with pytest.raises(CheckFailed, match=f"{words}|noticed"):
        run_careless(tmp_path, seed=1, mistakes=[mistake], note=print, prelude=prelude)


@pytest.mark.endure
def test_fault_without_effect_fails_the_run(tmp_path, monkeypatch):
    monkeypatch.setattr(LocalNetwork, "isolate", lambda *_, **__: None)
    monkeypatch.setattr("fencepost.jepsen.rigs.store.nemesis.WITHIN_S", 20)
    with pytest.raises(CheckFailed, match=r"a leader: not within|had no effect"):
        run_control(tmp_path, seed=1, note=print)
