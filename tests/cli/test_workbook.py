"""Bulk input from an Excel workbook."""

import io
import re
import sys
import zipfile
from datetime import date, datetime

import pytest
from openpyxl import load_workbook
from openpyxl.styles import Font

from fencepost.base.errors import CommandInvalid

from .bulk_helpers import bulk, counts
from .exports import workbook
from .reading import read
from .running import run


def cell(value, pattern=None, kind="number", **options):
    return read(workbook([["id", "v"], ["r1", value]], pattern and {"B2": pattern}), {"v": kind}, **options)


@pytest.mark.parametrize(
    ("value", "pattern", "sent"),
    [
        (1250, None, "1250"),
        (0.1 + 0.2, None, "0.3"),
        (1000.1 - 1000, "0.00", "0.10"),
        (1.25, "0.000", "1.250"),
        (-1250.5, '#,##0.00 "€";[Red]\\-#,##0.00', "-1250.50"),
        (0.125, "0.0%", "0.125"),
        (1e-7, None, "0.0000001"),
        (123, "000000", "000123"),
        (1, '"INV-"0000', "INV-0001"),
        (12345, '"INV-"0000', "INV-12345"),
        (12345, "00\\-00-00", "01-23-45"),
        (12, '"$"00', "12"),
        (999_999_999_999_999, None, "999999999999999"),
        (date(2027, 1, 4), "d/m/yy", "2027-01-04"),
        (datetime(2027, 1, 4, 8, 30), None, "2027-01-04T08:30:00"),
        (True, None, "TRUE"),
        ("Mill_x000D_\nLane_x1000_", None, "Mill\r\nLane_x1000_"),
    ],
)
def test_a_cell_is_sent_as_the_sheet_shows_its_value(value, pattern, sent):
    for kind in ("unknown", "text"):
        assert cell(value, pattern, kind).column("v") == [sent]


@pytest.mark.parametrize(
    ("kind", "cells"), [("number", (1.25, "2.400,50")), ("date", (date(2027, 4, 1), "25/03/2027"))]
)
def test_a_column_that_a_spreadsheet_has_converted_only_in_part_is_a_doubt(kind, cells):
    data = workbook([["id", "v"], *enumerate(cells)])
    assert "the spreadsheet may have misread" in read(data, {"v": kind}).doubts[3]


def test_a_whole_number_that_the_sheet_shows_with_decimals_fits_an_integer():
    assert cell(1250, "#,##0.00", "integer").column("v") == ["1250"]
    data = workbook([["id", "v"], [1, 5], [2, "2.400"]], {"B2": "0.00"})
    assert "may have misread" in read(data, {"v": "integer"}).doubts[3]


def test_amounts_in_two_currencies_are_a_doubt():
    data = workbook([["id", "v"], [1, 5], [2, 5]], {"B2": '"$"0.00', "B3": "0.00 [$€-407]"})
    assert "in €, but an earlier amount is in $" in read(data, {"v": "number"}).doubts[3]


def test_a_number_with_more_digits_than_a_spreadsheet_keeps_is_refused():
    assert "lost its last digits" in cell(4001234567890120, kind="text").doubts[2]


def test_a_number_that_the_sheet_shows_rounded_is_a_doubt():
    assert "the sheet shows 33.33: for 33.3333333333333, pass --column v=number" in cell(100 / 3, "0.00").doubts[2]
    assert cell(100 / 3, "0.00", declared={"v": "number"}).column("v") == ["33.3333333333333"]


def test_an_error_is_a_doubt_and_a_remark_beside_the_table_is_not():
    assert "a spreadsheet's error" in cell("#N/A").doubts[2]
    assert read(workbook([["id", "v"], ["r1", 1, "", "checked"], ["r2"]])).rows == [
        {"id": "r1", "v": "1"},
        {"id": "r2", "v": ""},
    ]


def rewritten(data, pattern, replacement):
    """The workbook as another program writes it."""
    with zipfile.ZipFile(io.BytesIO(data)) as sound:
        parts = {name: sound.read(name) for name in sound.namelist()}
    assert any(re.search(pattern, part) for part in parts.values())
    with zipfile.ZipFile(changed := io.BytesIO(), "w") as archive:
        for name, part in parts.items():
            archive.writestr(name, re.sub(pattern, replacement, part))
    return changed.getvalue()


def test_rows_beyond_the_size_that_a_sheet_states_are_read():
    assert read(rewritten(workbook([["id"], ["a"], ["b"]]), b'"A1:A3"', b'"A1:A2"')).column("id") == ["a", "b"]
    with pytest.raises(CommandInvalid, match="several sheets"):
        read(rewritten(workbook([["id"], ["a"]], May=[[], ["id"], ["b"]]), b'"A2:A3"', b'"A1"'))


@pytest.mark.parametrize("hiding", [b'r="3" hidden="1"', b'hidden="true"'])
def test_a_hidden_row_is_a_doubt_unless_it_is_no_command(hiding):
    rows = [["id", "v", "payee"], ["r1", 5, "Ada"], ["r2", 7, "Bob"], ["r3", 9, "Cy"]]
    data = rewritten(workbook(rows), b'<row r="3"', b"<row " + hiding)
    assert "--skip-line 3" in read(data, {"v": "number"}).doubts[3]
    assert read(data, {"v": "number"}, skip_lines={3}).column("v") == ["5", "9"]
    assert read(data, {"v": "number"}, keep_lines={3}).column("v") == ["5", "7", "9"]
    data = rewritten(
        workbook([*rows[:2], [], *rows[2:], ["Total", 21]]), b'<row r="([36])"', rb'<row r="\1" hidden="1"'
    )
    assert read(data, {"v": "number"}).column("v") == ["5", "7", "9"]


def test_a_row_that_is_struck_through_is_a_doubt():
    book = load_workbook(io.BytesIO(workbook([["id", "v"], ["r1", 5], ["r2", 7], ["r3", 9]])))
    book.active["B3"].font = book.active["C4"].font = Font(strike=True)
    book.save(saved := io.BytesIO())
    assert "struck through" in read(saved.getvalue(), {"v": "number"}).doubts[3]
    assert read(saved.getvalue(), {"v": "number"}, skip_lines={3}).column("v") == ["5", "9"]


def test_a_cell_that_is_merged_with_the_one_above_is_a_doubt_if_the_effect_reads_it():
    merged = b'</sheetData><mergeCells><mergeCell ref="A1:C1"/><mergeCell ref="C3:C4"/></mergeCells>'
    rows = [["Payouts"], ["id", "v", "payee"], ["r1", 5, "Ada"], ["r2", 7]]
    data = rewritten(workbook(rows), b"</sheetData>", merged)
    assert "merged" in read(data, {"v": "number", "payee": "text"}).doubts[4]
    assert read(data, {"v": "number"}).column("v") == ["5", "7"]


def with_formula(rows, saved, *, is_marked):
    data = rewritten(workbook([["id", "v", "payee"], *rows]), b"</f><v ?(/>|></v>)", b"</f>" + saved)
    return data if is_marked else rewritten(data, b'fullCalcOnLoad="1"', b"")


@pytest.mark.parametrize(("saved", "is_marked"), [(b"<v>0</v>", True), (b"<v/>", True), (b"", False)])
def test_a_formula_that_no_spreadsheet_has_calculated_is_a_doubt_except_in_a_total(saved, is_marked):
    data = with_formula([["r1", "=2*50"]], saved, is_marked=is_marked)
    for options in ({}, {"declared": {"v": "text"}}):
        assert "recalculate the workbook" in read(data, {"v": "number"}, **options).doubts[2]
    data = with_formula([["r1", 5, "Ada"], ["r2", 7, "Bob"], ["Total", "=SUM(B2:B3)"]], saved, is_marked=is_marked)
    assert read(data, {"v": "number"}).column("v") == ["5", "7"]


def test_a_formula_gives_the_value_that_a_spreadsheet_has_saved():
    assert read(with_formula([["r1", "=2*50"]], b"<v>100</v>", is_marked=False)).column("v") == ["100"]


def test_one_of_several_sheets_must_be_named():
    assert read(workbook([["id"], ["a"]], Empty=[])).column("id") == ["a"]
    data = workbook([["id"], ["a"]], **{"Last Month": [["id"], ["b"]]})
    for sheet in ("", "May"):
        with pytest.raises(CommandInvalid) as raised:
            read(data, sheet=sheet)
        assert raised.value.next_step == "pass --sheet Sheet or --sheet 'Last Month'"
    assert read(data, sheet="last month").column("id") == ["b"]


def test_a_workbook_that_cannot_be_read_names_the_cause(monkeypatch):
    with zipfile.ZipFile(other := io.BytesIO(), "w") as archive:
        archive.writestr("rows.csv", "id\n1\n")
    data = workbook([["id"]])
    for broken in (other.getvalue(), data[:-100]):
        with pytest.raises(CommandInvalid, match="cannot be read as an Excel workbook"):
            read(broken)
    assert "give a workbook to --bulk as @FILE" in read(data, is_pipe=True).rows[0]
    monkeypatch.setattr("fencepost.cli.bulk.workbook.UNPACKED_BYTES_MAX", 1000)
    with pytest.raises(CommandInvalid, match="when unpacked, and the limit is"):
        read(data)
    monkeypatch.setitem(sys.modules, "openpyxl", None)
    with pytest.raises(CommandInvalid, match="needs openpyxl"):
        read(data)


def test_the_results_of_a_workbook_are_csv_that_can_be_submitted_again(cluster, tmp_path):
    rows = [["Payouts"], ["id", "due", "cents"], ["JAN-12", date(2027, 1, 4), 12.5], ["Total", "", 12.5]]
    (tmp_path / "in.xlsx").write_bytes(workbook(rows))
    source, results = f"@{tmp_path}/in.xlsx", tmp_path / "results.csv"
    assert (
        "name them .csv"
        in run(
            "submit", "ledger", "credit", "--bulk", source, "--results", "out.xlsx", "--endpoints", cluster.endpoints
        ).stderr
    )
    assert counts(bulk(cluster, source, "--results", str(results))[1]) == {"done": 1}
    assert results.read_text("utf-8-sig").splitlines()[2].startswith("'JAN-12,'2027-01-04,12.5,'JAN-12,succeeded,")
    code, body = bulk(cluster, f"@{results}")
    assert (code, counts(body), body["skipped"]) == (0, {"replayed": 1}, 2)
