"""``command cancel --bulk`` cancels exactly the commands of a file."""

import pytest

from .bulk_helpers import bulk, write
from .running import run, run_json

COMMITTED = ("--wait", "committed")


@pytest.fixture
def paused(cluster):
    cluster.call("resource.pause", name="ledger")
    yield cluster
    cluster.call("resource.resume", name="ledger")


def cancel(cluster, source, *options, **keywords):
    words = ("command", "cancel", "--resource", "ledger", "--effect", "credit", "--bulk", source, "--yes")
    code, body = run_json(*words, *options, "--endpoints", cluster.endpoints, **keywords)
    return code, body and sorted(each["id"] for each in body["items"])


def test_another_file_keeps_its_commands_even_those_with_the_same_ids(paused, tmp_path):
    right = write(tmp_path / "right.csv", ["id,cents", "own-1,5", "own-10,6"])
    wrong = write(tmp_path / "wrong.csv", ["Ref;cents", "1;7", "2;1.250", "3;8"])
    options = ("--map", "id=Ref", "--id-prefix", "own-", "--column", "cents=number", "--decimal-mark", "comma")
    assert (bulk(paused, right, *COMMITTED)[0], bulk(paused, wrong, *options, *COMMITTED)[0]) == (0, 6)
    assert cancel(paused, wrong, *options) == (0, ["own-2", "own-3"])
    assert [paused.get(name)["state"] for name in ("own-1", "own-10")] == ["committed"] * 2


def test_a_replacement_is_cancelled_and_the_input_may_be_a_pipe(paused, tmp_path):
    source = write(tmp_path / "in.jsonl", [{"id": "again"}])
    bulk(paused, source, *COMMITTED)
    assert cancel(paused, source) == (0, ["again"])
    bulk(paused, source, *COMMITTED, "--replace", "cancelled")
    assert cancel(paused, "-", input='{"id": "again"}') == (0, ["again~r1"])


@pytest.mark.parametrize("words", [("--bulk", "@in.csv"), ("--all", "--id-prefix", "x")])
def test_an_incomplete_selection_is_refused(cluster, words):
    result = run("command", "cancel", *words, "--yes", "--endpoints", cluster.endpoints)
    assert (result.exit_code, "--bulk" in result.stderr) == (2, True)
