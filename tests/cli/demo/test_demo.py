"""The demo succeeds when every guarantee holds, and names the cause when one is broken on purpose.

The runs mostly wait for elections and pauses, so they are all started together, once.
"""

import asyncio
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from msgspec import structs

from fencepost.base.errors import CheckFailed
from fencepost.base.token import FencingToken
from fencepost.cli.demo.evidence import Evidence, replay
from fencepost.cli.demo.proof import Assertion, prove
from fencepost.raft.core.entry import Entry, HardState
from fencepost.storage.log.recovery import Recovered
from fencepost.testing.cluster.logs import committed_entries, committed_index

from .playing import Run, play, processes_left, run_command

pytestmark = [pytest.mark.slow, pytest.mark.servers]

NODES = ("n1", "n2", "n3")

NO_FENCE = """
from fencepost.resources.sqlite import adapter as sqlite
# Whatever token comes is stored and passes.
sqlite.check_fence = lambda name, stored, cluster, token, holder: stored is None or token != stored.token
"""

QUIET_FENCE = """
from fencepost.resources.sqlite import adapter as sqlite
# The fence still only rises, and lets a lower token pass.
sqlite.check_fence = lambda name, stored, cluster, token, holder: stored is None or token > stored.token
"""

NO_DEDUPE = """
import os
os.environ["FENCEPOST_RAFT_ELECTION_TIMEOUT"] = "500ms"  # Four elections: this one would be last to end.
from fencepost.resources.sqlite import tables as sqlite_tables
sqlite_tables.SCHEMA = tuple(text.replace("CREATE UNIQUE INDEX", "CREATE INDEX") for text in sqlite_tables.SCHEMA)
from fencepost.resources.sqlite import adapter as sqlite
sqlite.SqliteResource._known = lambda self, connection, attempts: {}
"""


@pytest.fixture(scope="module")
def normal_run(tmp_path_factory):
    return asyncio.run(play(tmp_path_factory.mktemp("demo") / "kept", "stale-leader", ""))


@pytest.fixture(scope="module")
def runs(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Run]:
    stories = {
        "no fence": ("stale-leader", NO_FENCE),
        "quiet fence": ("stale-leader", QUIET_FENCE),
        "no dedupe": ("crash-loop", NO_DEDUPE),
    }

    async def play_all() -> list[Run]:
        return await asyncio.gather(
            *(play(tmp_path_factory.mktemp("demo") / "kept", *story) for story in stories.values())
        )

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("tempfile.tempdir", str(tmp_path_factory.mktemp("unkept")))
        return dict(zip(stories, asyncio.run(play_all()), strict=True))


@pytest.mark.scenario("S47")
@pytest.mark.requirement(3, 78, 84, 131)
def test_a_frozen_leaders_late_write_is_refused_and_the_demo_shows_the_evidence(normal_run) -> None:
    assert normal_run.code == 0, normal_run.text
    assert "verdict: a former leader's late write was refused" in normal_run.flat
    assert "the ledger refuses it: STALE_LEADER" in normal_run.flat
    assert "exactly once (guarantee: fenced)" in normal_run.flat
    for stage in ("detect", "elect", "catch-up", "fence", "reconcile", "first-effect"):
        assert f"            {stage} " in normal_run.text
    assert "Try next" in normal_run.flat


@pytest.mark.scenario("S47", "S50", "S58")
@pytest.mark.requirement(79)
@pytest.mark.endure
@pytest.mark.parametrize(
    ("scenario", "shown"),
    [
        ("stale-leader", "late write of"),
        ("crash-loop", "retried and recognised as a duplicate"),
        ("partition", "the majority continued without the leader that was cut off"),
        ("rolling", "graceful shutdowns, each with exit code 0"),
    ],
)
async def test_every_scenario_passes_with_three_and_with_five_nodes(tmp_path: Path, scenario: str, shown: str) -> None:
    plays = (run_command(tmp_path, "demo", "--plain", "--nodes", nodes, "--scenario", scenario) for nodes in "35")
    for played in await asyncio.gather(*plays):
        assert played.code == 0, played.text
        assert shown in played.flat


@pytest.mark.requirement(4, 14, 59, 114)
@pytest.mark.endure
@pytest.mark.slow
def test_without_the_fence_the_demo_fails_and_names_the_fence(runs: dict[str, Run]) -> None:
    broken = runs["no fence"]
    assert broken.code == 8, broken.text
    assert "verdict: FAILED" in broken.flat
    assert not processes_left(broken)
    assert (broken.folder / "ledger.db").exists(), "the files of a failed run stay, also without --keep"
    assert "the fence went from 1.2 to 1.1" in broken.flat
    assert "not shown" in broken.flat


@pytest.mark.endure
@pytest.mark.slow
def test_a_late_write_that_passes_the_fence_is_not_counted_as_refused(runs: dict[str, Run]) -> None:
    """Deduplication catches the late write, so the sums are right, but the fence has not been demonstrated."""
    broken = runs["quiet fence"]
    assert broken.code == 8, broken.text
    assert "the ledger has no record of refusing it" in broken.flat


@pytest.mark.endure
@pytest.mark.slow
def test_without_dedupe_the_demo_fails_and_names_the_payment(runs: dict[str, Run]) -> None:
    broken = runs["no dedupe"]
    assert broken.code == 8, broken.text
    assert "took effect 2 times" in broken.flat
    assert "was accepted twice" in broken.flat


def test_no_process_outlives_a_demo(normal_run) -> None:
    assert not processes_left(normal_run)


async def test_a_non_empty_folder_is_left_alone(tmp_path: Path) -> None:
    (tmp_path / "mine").write_text("mine")
    refused = await run_command(tmp_path, "demo", "--keep", str(tmp_path))
    assert refused.code == 2
    assert "is not empty" in refused.flat
    assert [path.name for path in tmp_path.iterdir()] == ["mine"]


# -- the proof, on altered evidence --


@pytest.fixture(scope="module")
def evidence(normal_run) -> Evidence:
    return Evidence.read(normal_run.folder, NODES)


def _wrong(evidence: Evidence) -> str:
    return "\n".join(problem for finding in prove(evidence) for problem in finding.problems)


def test_valid_evidence_passes_every_check(evidence: Evidence) -> None:
    assert all(finding.holds for finding in prove(evidence))
    assert len(evidence.submitted) > 50
    assert not Assertion("x", ["y"]).holds


def test_the_demo_fails_if_a_payment_is_missing_from_the_ledger(evidence: Evidence) -> None:
    gone = evidence.entries[5].operation_id
    wrong = _wrong(replace(evidence, entries=[entry for entry in evidence.entries if entry.operation_id != gone]))
    assert f"{gone} took effect 0 times" in wrong
    assert "are in the ledger" in wrong


def test_the_demo_fails_if_a_payment_was_applied_twice(evidence: Evidence) -> None:
    assert f"{evidence.entries[3].operation_id} took effect 2 times" in _wrong(
        replace(evidence, entries=[*evidence.entries, evidence.entries[3]])
    )


def test_the_demo_fails_if_the_ledger_has_a_payment_that_was_never_submitted(evidence: Evidence) -> None:
    foreign = evidence.entries[0]._replace(operation_id="pay-9999")
    assert "'pay-9999' is in the ledger but was never submitted" in _wrong(
        replace(evidence, entries=[*evidence.entries, foreign])
    )


def test_the_demo_fails_if_the_amount_of_a_payment_changed(evidence: Evidence) -> None:
    changed = evidence.entries[0]._replace(cents=evidence.entries[0].cents + 1)
    assert f"{changed.operation_id} was submitted as" in _wrong(
        replace(evidence, entries=[changed, *evidence.entries[1:]])
    )


@pytest.mark.requirement(125)
def test_the_demo_fails_if_a_lower_token_was_accepted_after_a_higher_one(evidence: Evidence) -> None:
    last = evidence.ledger.operations[-1]
    ledger = evidence.ledger._replace(
        operations=[*evidence.ledger.operations[:-1], last._replace(token=FencingToken(1, last.token.term - 1))]
    )
    assert f"was accepted under token 1.{last.token.term - 1}" in _wrong(replace(evidence, ledger=ledger))


@pytest.mark.parametrize("change", [{"digest": b"other"}, {"log_index": 1}, {"result": b"other"}])
def test_the_demo_fails_if_a_ledger_row_differs_from_the_raft_log(evidence: Evidence, change: dict[str, Any]) -> None:
    row = evidence.ledger.operations[10]
    operations = [*evidence.ledger.operations]
    operations[10] = row._replace(**change)
    assert row.operation_id in _wrong(replace(evidence, ledger=evidence.ledger._replace(operations=operations)))


def test_the_demo_fails_if_the_ledger_accepted_a_command_that_was_never_committed(evidence: Evidence) -> None:
    last = evidence.ledger.operations[-1]
    foreign = last._replace(accepted=last.accepted + 1, operation_id="foreign")
    ledger = evidence.ledger._replace(operations=[*evidence.ledger.operations, foreign])
    assert "the ledger accepted foreign" in _wrong(replace(evidence, ledger=ledger))


def test_the_demo_fails_if_the_ledger_recorded_no_refused_write(evidence: Evidence) -> None:
    assert "not shown" in _wrong(replace(evidence, ledger=evidence.ledger._replace(refusals=[])))


def test_the_demo_fails_if_no_node_logged_that_its_late_write_was_refused(evidence: Evidence) -> None:
    assert "never logged" in _wrong(replace(evidence, node_logs={node: [] for node in NODES}))


def test_the_demo_fails_if_a_submission_got_no_answer(evidence: Evidence) -> None:
    name = evidence.submitted[0].operation_id
    answers = {key: state for key, state in evidence.answers.items() if key != name}
    assert f"{name}: its client received no answer" in _wrong(replace(evidence, answers=answers))


def test_the_demo_fails_if_the_raft_logs_of_two_nodes_disagree(evidence: Evidence) -> None:
    log = evidence.logs["n2"]
    entries = [*log.entries]
    entries[7] = structs.replace(entries[7], data=b"other")
    wrong = _wrong(replace(evidence, logs={**evidence.logs, "n2": log._replace(entries=entries)}))
    assert "disagree about the committed entry 8" in wrong


def test_the_demo_fails_if_a_node_did_not_stop_cleanly(evidence: Evidence) -> None:
    assert "n1 exited with -9" in _wrong(replace(evidence, exit_codes=[("n1", -9)]))


# -- what three logs prove to be committed --------------------------------------------------------------


def _log(terms: list[int], commit_index: int = 0) -> Recovered:
    entries = [Entry(index, term, 0, 0, b"") for index, term in enumerate(terms, 1)]
    return Recovered(HardState(terms[-1], ""), entries, commit_index, 0)


@pytest.mark.parametrize(
    ("logs", "index"),
    [
        # The commit index is the last entry of the highest term that is stored on a majority.
        (([1, 1, 2, 2], [1, 1, 2], [1, 1]), 3),
        (([1, 1, 2], [1, 1, 2], [1, 1, 1, 1, 1]), 3),
        # An entry of an older term on a majority may still be overwritten (Raft thesis figure 3.7).
        (([1, 2], [1, 2], [1, 3]), 0),
        (([1, 1], [1], [1]), 1),
    ],
)
def test_the_commit_index_is_derived_from_the_logs(logs: tuple[list[int], ...], index: int) -> None:
    found = {node: _log(terms) for node, terms in zip(NODES, logs, strict=True)}
    assert committed_index(found) == index
    assert len(committed_entries(found)[0]) == index


@pytest.mark.parametrize(
    ("second", "third", "disagreeing"),
    [
        pytest.param(_log([1, 3, 3]), _log([1, 1, 1, 1], 1), [], id="uncommitted tail of a killed leader"),
        pytest.param(_log([1, 3, 3]), _log([1, 1], 2), ["n3"], id="committed on both sides"),
        pytest.param(_log([1, 3, 3]), _log([1, 1, 3]), ["n3"], id="followed the newest leader"),
        pytest.param(_log([1]), _log([1, 2]), ["n3"], id="could still be elected"),
    ],
)
def test_a_conflicting_entry_is_harmless_only_if_it_can_never_be_committed(second, third, disagreeing):
    entries, problems = committed_entries({"n1": _log([1, 3, 3], 3), "n2": second, "n3": third})
    assert [entry.term for entry in entries] == [1, 3, 3]
    assert [problem.split()[2] for problem in problems] == disagreeing


def test_logs_that_agree_again_after_a_conflicting_entry_are_reported():
    whole = _log([1, 2, 2, 3], 4)
    (problem,) = committed_entries({"n1": whole, "n2": whole, "n3": _log([1, 1, 2], 1)})[1]
    assert problem.startswith("n1 and n3 disagree")


def test_compacted_entries_are_taken_from_the_most_up_to_date_log_that_has_them():
    whole = _log([1, 3, 3], 3)
    assert committed_entries({"n1": _log([1, 1], 1), "n2": _compacted(whole, 2), "n3": whole}) == (whole.entries, [])


def test_a_commit_index_recorded_in_a_log_is_used() -> None:
    logs = {"n1": _log([1, 2], 1), "n2": _log([1, 2]), "n3": _log([1, 3])}
    assert committed_index(logs) == 1


def _compacted(log: Recovered, previous_index: int) -> Recovered:
    kept, previous = log.entries[previous_index:], log.entries[previous_index - 1]
    return log._replace(entries=kept, previous_index=previous_index, previous_term=previous.term)


def test_logs_may_start_after_a_snapshot() -> None:
    """One node still has entries that another node has compacted.

    Entries that every node has compacted are reported as missing.
    """
    whole = _log([1, 1, 2, 2], 3)
    logs = {"n1": _compacted(whole, 3), "n2": _compacted(whole, 2), "n3": _log([1, 1, 2])}
    assert committed_index(logs) == 4
    assert committed_entries(logs) == (whole.entries, [])
    logs["n1"] = _compacted(whole, 4)
    assert committed_entries(logs) == (whole.entries, [])
    logs["n3"] = _log([1])
    with pytest.raises(CheckFailed, match="no log holds entry 2 any more"):
        replay(committed_entries(logs)[0])


def test_a_committed_entry_missing_from_the_most_up_to_date_log_is_found() -> None:
    logs = {"n1": _log([1, 1, 1], 3), "n2": _log([1, 1, 1]), "n3": _log([1, 2])}
    assert any("index 3 was committed" in problem for problem in committed_entries(logs)[1])
