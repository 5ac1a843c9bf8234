"""The header and the numbers of a CSV file, compared with what its effect needs."""

import json
import sqlite3
from contextlib import closing

import pytest

from fencepost.base.principal import PermissionDenied
from fencepost.cli.bulk.numbers import CELL_CHARACTERS_MAX, is_error_value, is_formatted_number

from .bulk_helpers import bulk, counts, write
from .nodes import Cluster
from .running import run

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


@pytest.mark.parametrize("header", ["ID,AMOUNT", "id,Amount", "id,sum of money"])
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


def test_formatted_numbers_are_named_and_stay_as_they_are(refunds, tmp_path):
    source = write(tmp_path / "rows", ["id;amount;count;fee", "1,1;7;1;0", "1,2;12,50;2;0", "1,3;$12.50;4;3 %"])
    words = ("submit", "ledger", "credit", "--bulk", source, "--endpoints", refunds.endpoints)
    for flags in (["--dry-run"], []):
        result = run(*words, *flags)
        assert (result.exit_code, "formatted numbers, and stay text: 'amount', 'fee'" in result.stdout) == (0, True)
        assert (result.stderr.count("formatted number"), "line 3: " in result.stderr) == (2, True)
        assert json.loads(run(*words, *flags, "-o", "json").stdout)["formatted_numbers"] == ["amount", "fee"]
    with closing(sqlite3.connect(refunds.folder / "refunds.db")) as database:
        stored = database.execute("SELECT amount FROM refunds WHERE id LIKE '1,%' ORDER BY id").fetchall()
    assert stored == [("7",), ("12,50",), ("$12.50",)]


def test_a_formatted_number_for_a_numeric_column_fails_its_row(refunds, tmp_path):
    source = write(tmp_path / "rows", ["id;amount", "sum-1;12,50", "sum-2;7"])
    result = run("submit", "ledger", "add", "--bulk", source, "--endpoints", refunds.endpoints)
    with closing(sqlite3.connect(refunds.folder / "refunds.db")) as database:
        assert (result.exit_code, database.execute("SELECT amount FROM sums").fetchall()) == (8, [(7,)])


def test_a_string_in_json_is_meant_as_a_string(refunds, tmp_path):
    source = write(tmp_path / "rows", [{"id": "json", "amount": "12,50"}])
    assert bulk(refunds, source)[1]["formatted_numbers"] == []


FORMATTED = (
    "12,50|$12.50|-$5|$-5|1,220.25|1.220,25 €|1.220.000|1\u202f220,25|1'220.50|1,22,000|(12.50)|$ (12.50)|12.50-"
)
FORMATTED += "|\u221212|12%|USD 12.50|12 kr|R$ 5,00|12,-| £7 |\uff11\uff12"
# The next cells are meant to have full-width and other digits, which the linter calls ambiguous.
FORMATTED += "|１２．５０|１，２２０|－５|￥１，２００|１２％|（１２）|▲1,200|١٢٫٥|١٬٢٢٠|१,२२,०००|\u200f12,50"  # noqa: RUF001
OTHER = (
    "|12|-12.50|.5|01234|1e5|1,2,3|31.01.2027|2027-01-31|1/2|12:50|192.168.100.200|1.2.3|030 123 456|A12|$|12 Main St"
)


@pytest.mark.parametrize("cell", FORMATTED.split("|"))
def test_a_formatted_number_is_recognised(cell):
    assert is_formatted_number(cell)


@pytest.mark.parametrize("cell", [*OTHER.split("|"), "$" + "1" * CELL_CHARACTERS_MAX])
def test_a_plain_number_or_other_text_is_not(cell):
    assert not is_formatted_number(cell)


ERRORS = "#DIV/0!|#N/A|#VALUE!|#REF!|#NAME?|#NUM!|#NULL!|#SPILL!|####|Err:502| #N/A |#WERT!|#NV|#NOM\u00a0?|#¡DIV/0!"
ERRORS += "|#¿NOMBRE?|#N/D|#DEEL/0!|#ДЕЛ/0!|#Н/Д|Fehler:502|エラー:502|NaN"  # noqa: RUF001 - Cyrillic on purpose


def test_error_values_are_told_from_other_text():
    assert [cell for cell in ERRORS.split("|") if not is_error_value(cell)] == []
    assert not any(map(is_error_value, ("#", "#12", "#1!", "#FFAA00", "#NEW", "#hello!", "N/A", "12:50", "Err:1")))


def test_an_error_value_is_named_in_any_column_that_is_sent(refunds, tmp_path):
    rows = ["id;amount;note", "e-1;1,5;a", "e-2;#DIV/0!;b", "e-3;#REF!;c", "#N/A;4;d"]
    words = ("submit", "ledger", "credit", "--bulk", write(tmp_path / "rows", rows), "--endpoints", refunds.endpoints)
    for flags in (["--dry-run"], []):
        result = run(*words, *flags, "-o", "json")
        assert (result.exit_code, json.loads(result.stdout)["formatted_numbers"]) == (0, ["amount", "id"])
        assert result.stderr.count("looks like a spreadsheet's error") == 2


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
