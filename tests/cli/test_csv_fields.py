"""The header and the numbers of a CSV file, compared with what its effect needs."""

import json
import sqlite3
from contextlib import closing

import pytest

from fencepost.base.principal import PermissionDenied

from .bulk_helpers import bulk, counts, write
from .nodes import Cluster
from .running import run, run_json

REFUNDS = """
[resources.ledger]
kind = "sqlite"
path = "refunds.db"
schema = "CREATE TABLE IF NOT EXISTS refunds(id TEXT, amount); CREATE TABLE IF NOT EXISTS sums(amount NUMERIC)"
effects.add.sql = "INSERT INTO sums VALUES (:amount)"
effects.credit.sql = "INSERT INTO refunds VALUES (:operation_id, :amount)"
"""


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("refunds"), definitions=REFUNDS) as cluster:
        yield cluster


@pytest.fixture
def refunds(running):
    running.begin_test()
    return running


@pytest.mark.parametrize("header", ["ID,AMOUNTS", "id,sum of money"])
def test_a_header_that_lacks_a_field_uses_up_no_id(refunds, tmp_path, header):
    rows = [f"{header[3:]}-{number},5" for number in range(3)]
    code, body = bulk(refunds, write(tmp_path / "rows", [header, *rows]))
    assert (code, refunds.tap.submissions, body["stopped"]) == (2, [], "at line 2: COMMAND_INVALID")
    assert "the effect needs 'amount'" in body["problems"][0]["message"]
    code, body = bulk(refunds, write(tmp_path / "rows", ["id,amount", *rows]))
    assert (code, counts(body)) == (0, {"done": 3})


def test_the_check_can_be_turned_off_and_lets_known_ids_pass(refunds, tmp_path):
    source = write(tmp_path / "rows", ["id,cents", "early-1,5", "early-2,6"])
    refunds.call("resource.pause", name="ledger")
    try:
        refunds.tap.rewrite["status"] = _without_pause  # A pause alone would let the file pass.
        first = bulk(refunds, source, "--wait", "committed", "--allow-missing-fields")
        again = bulk(refunds, source, "--wait", "committed")
    finally:
        refunds.call("resource.resume", name="ledger")
    assert [(code, counts(body)) for code, body in (first, again)] == [(0, {"done": 2}), (0, {"replayed": 2})]


def test_a_run_says_so_if_it_cannot_check_the_header(refunds, tmp_path):
    refunds.tap.refused["resource.fields"] = PermissionDenied("it needs the right 'read'")
    source = write(tmp_path / "rows", ["id,amount", "unchecked-1,5", "unchecked-2,6"])
    result = run("submit", "ledger", "credit", "--bulk", source, "--endpoints", refunds.endpoints)
    assert (result.exit_code, result.stderr.count("the CSV header is not compared")) == (0, 1)


def test_a_doubt_stops_the_run_and_the_dry_run_before_any_row(refunds, tmp_path):
    source = write(tmp_path / "rows", ["id;amount", "doubt-1;7", "doubt-2;1.250"])
    for flags in (["--dry-run"], ["--results", str(tmp_path / "results.csv")]):
        code, body = run_json("submit", "ledger", "add", "--bulk", source, "--endpoints", refunds.endpoints, *flags)
        assert (code, body["stopped"], body["formatted_numbers"]) == (2, "at line 3: COMMAND_INVALID", ["amount"])
    assert (counts(body), refunds.tap.submissions) == ({"refused": 1, "not_submitted": 1}, [])
    assert not (tmp_path / "results.csv").exists()


def test_the_dry_run_and_the_summary_give_the_sum_of_each_column_of_amounts(refunds, tmp_path):
    source = write(tmp_path / "rows", ["id;amount;zip", "sum-1;1.212,50;1", "sum-2;7;2", "sum-2;7;2", "sum-1;3;4"])
    words = ("submit", "ledger", "add", "--bulk", source, "--endpoints", refunds.endpoints)
    assert "dates: 'amount'\nsum of 'amount': 1222.50, of which 1219.50 is valid\n" in run(*words, "--dry-run").stdout
    assert run_json(*words)[1]["sums"] == {"amount": {"all": "1222.50", "accepted": "1219.50"}}
    with closing(sqlite3.connect(refunds.folder / "refunds.db")) as database:
        assert database.execute("SELECT sum(amount) FROM sums").fetchone() == (1219.5,)


def test_the_leader_ends_a_check_early_if_it_has_to_read_its_archive(refunds, monkeypatch):
    def answered():
        candidates = [[f"checked-{number}", "", b"{}"] for number in range(200)]
        return len(refunds.call("command.check", resource="ledger", effect="add", candidates=candidates)["forecasts"])

    assert answered() == 200
    monkeypatch.setattr(type(refunds.nodes["n1"].machine.archive), "may_hold", lambda *_: True)
    assert answered() == 64


def test_a_string_in_json_is_meant_as_a_string(refunds, tmp_path):
    code, _ = bulk(refunds, write(tmp_path / "rows", [{"id": "json", "amount": "12,50"}]))
    assert (code, json.loads(refunds.get("json")["payload"])["amount"]) == (0, "12,50")


def test_a_column_gets_the_letter_case_of_the_field_that_the_effect_needs(refunds, tmp_path):
    code, _ = bulk(refunds, write(tmp_path / "rows", ["ID,AMOUNT,Note", "case,5,a"]))
    assert (code, refunds.get("case")["payload"]) == (0, '{"Note":"a","amount":"5","id":"case"}')


def test_a_paused_resource_takes_a_file_that_its_effect_does_not_fit_yet(refunds, tmp_path):
    source = write(tmp_path / "rows", ["id,cents", "ahead-1,5", "ahead-2,6"])
    refunds.call("resource.pause", name="ledger")
    try:
        result = run(
            "submit", "ledger", "credit", "--bulk", source, "--wait", "committed", "--endpoints", refunds.endpoints
        )
    finally:
        refunds.call("resource.resume", name="ledger")
    assert (result.exit_code, result.stderr.count("the effect needs 'amount'")) == (0, 1)


def _without_pause(status):
    return status | {"resources": {name: each | {"pause": None} for name, each in status["resources"].items()}}
