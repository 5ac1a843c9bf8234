"""Files that have several headers, or several columns of one name."""

import csv
import io

import pytest

from fencepost.cli.bulk.fields import Fields

from .bulk_helpers import bulk, counts, write
from .exports import workbook
from .reading import read

KINDS = {"account": "text", "cents": "integer"}
NORTH = ["id,account,cents", "N-1,10234567,12000", "N-2,55512000,4550"]
PAID = [("N-1", "10234567", "12000"), ("N-2", "55512000", "4550"), ("S-1", "77881234", "900")]


@pytest.fixture(params=["file", "pipe", "workbook"])
def joined(request):
    def read_lines(lines, kinds=KINDS, **options):
        text = "\n".join(lines)
        data = workbook(csv.reader(io.StringIO(text))) if request.param == "workbook" else text
        return read(data, kinds, is_pipe=request.param == "pipe", **options)

    return read_lines


def paid(found):
    return [*zip(*map(found.column, ("id", "account", "cents")), strict=True)]


@pytest.mark.parametrize(
    "south",
    [
        ["id,cents,account", "S-1,900,77881234"],
        ["ID,Account,CENTS", "S-1,77881234,900"],
        ["", "Cents , ID,Account,", "900,S-1,77881234"],
        ['\ufeff"cents","account","id"', "900,77881234,S-1"],
        ["cents,id,account", "id,account,cents", "S-1,77881234,900"],
    ],
)
def test_the_rows_below_a_second_header_are_read_by_its_names(joined, south):
    assert paid(joined(NORTH + south)) == PAID
    assert paid(joined(NORTH + south, skip_lines={4})) == PAID


def test_a_first_export_in_capitals_is_not_taken_for_titles():
    lines = ["ID,ACCOUNT,CENTS", *NORTH[1:], "id,cents,account", "S-1,900,77881234"]
    assert paid(read("\n".join(lines), KINDS)) == PAID


@pytest.mark.parametrize(
    "south",
    [
        ["id,cents,account,note 1", "S-1,900,77881234,late"],
        ["id,currency,cents,account", "S-1,EUR,900,77881234"],
        ["id,cents", "S-1,900"],
        ["id;account;cents", "S-1;7,7;9,00"],
        ["Reference,Cents,Account", "S-1,900,77881234"],
        [",id,cents,account", ",S-1,900,77881234"],
    ],
)
def test_a_second_header_with_other_columns_is_a_doubt(joined, south):
    found = joined(NORTH + south)
    assert "with other columns than line 1: give all parts of the file the same columns" in found.doubts[4]
    assert all(row["id"].startswith("N") for row in found.rows)


def test_a_header_in_other_words_is_a_doubt(joined):
    lines = [*NORTH, "Nummer,Konto,Betrag", "S-1,77881234,900"]
    assert "if their columns are the same, pass --skip-line 4" in joined(lines).doubts[4]
    assert paid(joined(lines, skip_lines={4})) == PAID


def test_a_row_that_only_mentions_a_column_is_a_command(joined):
    lines = ["id,name,kind", "ID,Indonesia,country", "7,name,kind", "x,name,kind"]
    assert joined(lines[:3], {}).column("id") == ["ID", "7"]
    assert "--keep-line 4" in joined(lines, {}).doubts[4]
    assert joined(lines, {}, keep_lines={4}).column("id") == ["ID", "7", "x"]
    assert "--keep-line 3" in joined(["id", "DE", "ID"], {}).doubts[3]
    assert joined(["id", "DE", "id", "ID"], {}, keep_lines={4}).column("id") == ["DE", "ID"]


def test_columns_that_differ_only_in_letter_case_keep_their_values(joined):
    assert joined(["id,a,A", "1,x,y", "A,a,id", "y,x,2"], {}).rows == [
        {"id": each, "a": "x", "A": "y"} for each in "12"
    ]


def test_a_row_of_the_wrong_length_is_refused_below_a_second_header_too():
    found = read("\n".join([*NORTH, "cents,id,account", "900,S-1", "1,250,S-2,77881234"]), KINDS)
    assert found.rows[2:] == [f"the CSV row has {count} fields and the header 3" for count in (2, 4)]


def test_the_results_of_joined_exports_have_one_order_and_can_be_submitted_again(cluster, tmp_path):
    source, results = write(tmp_path / "in.csv", [*NORTH, "cents,id,account", "900,S-1,77881234"]), tmp_path / "out.csv"
    assert counts(bulk(cluster, source, "--results", str(results))[1]) == {"done": 3}
    assert results.read_text().splitlines()[4].startswith("S-1,77881234,900,S-1,succeeded")
    assert counts(bulk(cluster, f"@{results}")[1]) == {"replayed": 3}


TWICE = ["id,note,cents,note", "r1,a,5,b"]


def test_two_unused_columns_of_one_name_are_left_out(joined):
    lines = [*TWICE, "note,note,cents,id", "c,d,7,r2"]
    assert joined(lines, {"cents": "integer"}).rows == [{"id": "r1", "cents": "5"}, {"id": "r2", "cents": "7"}]


@pytest.mark.parametrize(
    ("kinds", "options"),
    [
        ({"note": "text"}, {}),
        (None, {}),
        ({}, {"fields": Fields("note")}),
        ({}, {"fields": Fields("id", lane="note")}),
        ({}, {"fields": Fields("id").mapped({"remark": "note"})}),
        ({}, {"declared": {"note": "text"}}),
    ],
)
def test_a_column_that_is_used_must_be_the_only_one_of_its_name(joined, kinds, options):
    assert 'the column "note" twice; rename or delete one' in joined(TWICE, kinds, **options).doubts[1]
