"""The cells of a column settle its format together, and any doubt stops the run."""

import io
from contextlib import ExitStack

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fencepost.base.values import encode
from fencepost.cli.bulk.damage import is_error_value
from fencepost.cli.bulk.fields import FieldCheck, Fields
from fencepost.cli.bulk.layout import Reading
from fencepost.cli.bulk.rows import parse_row
from fencepost.cli.bulk.source import Source
from fencepost.cli.bulk.target import Target

from .reading import read


def column(cells, kind, **options):
    """``cells`` are separated by bars. Without ``kind``, the effect takes the whole payload."""
    text = "id;v\n" + "".join(f"r{at};{cell}\n" for at, cell in enumerate(cells.split("|")))
    return read(text, kind and {"v": kind}, **options)


@pytest.mark.parametrize(
    ("kind", "cells", "values"),
    [
        ("number", "1.250|1.250,00|900", "1250|1250.00|900"),
        ("number", "1.250|12.5|1,250", "1.250|12.5|1250"),
        ("number", "1,250|1.000.000", "1.250|1000000"),
        ("number", "$40.00|-$5|$-5|$ (12.50)|$1,250.5|$.5", "40.00|-5|-5|-12.50|1250.5|0.5"),
        ("number", "1\u202f220,25 €|12,-|12,50-|\u221212|,5|1,5E-03", "1220.25|12|-12.50|-12|0.5|1.5E-03"),
        ("number", "CHF 1'220.50|1\u2019000|1,22,000", "1220.50|1000|122000"),
        ("number", "１２．５０|￥１，２００|▲1,200|١٢٫٥", "12.50|1200|-1200|12.5"),  # noqa: RUF001 - other digits on purpose
        ("number", " 12.50 |+7|007|1e5|1e+05||n/a", " 12.50 |+7|007|1e5|1e+05||n/a"),
        ("number", "0.250|1.250", "0.250|1.250"),
        ("number", "1.250|0.250", "1.250|0.250"),
        ("integer", "1.250|1.000", "1250|1000"),
        ("integer", "1,250.00|7.00|8", "1250|7|8"),
        ("date", "04.01.2027|25.03.2027|2027-02-11", "2027-01-04|2027-03-25|2027-02-11"),
        ("date", "1/4/27|3/25/2027 9:05 PM|4/4/2027", "2027-01-04|2027-03-25T21:05:00|2027-04-04"),
        ("date", "04-Jan-27|Jan 4, 2027|Monday, January 4th, 2027|4. January 2027", "|".join(["2027-01-04"] * 4)),
        ("date", "2027/1/4|20270104|2027-01-04 08:00:00+01", "2027-01-04|2027-01-04|2027-01-04 08:00:00+01"),
        ("text", "1.250|04.01.2027|$5", "1.250|04.01.2027|$5"),
        (None, "12.50|007|2027-01-04|1.2.3", "12.50|007|2027-01-04|1.2.3"),
        (None, "rent|12,50|tyres", "rent|12,50|tyres"),
        (None, "+49 301 234 567", "+49 301 234 567"),
    ],
)
def test_a_column_with_one_reading_gives_plain_values(kind, cells, values):
    assert "|".join(column(cells, kind).column("v")) == values


@pytest.mark.parametrize(
    ("kind", "cells", "line", "message"),
    [
        ("number", "900|1.250", 3, "for 1.250, pass --decimal-mark point; for 1250, pass --decimal-mark comma"),
        ("number", "1,250", 2, "for 1250, pass --decimal-mark point; for 1.250, pass --decimal-mark comma"),
        ("integer", "1.000", 2, "for 1, pass --decimal-mark point; for 1000, pass --decimal-mark comma"),
        ("number", "12,5|12.5", 3, 'does not have the format of "12,5" in line 2'),
        ("number", "$5|5 €", 3, "an earlier amount is in $"),
        *(("number", f"1|{each}", 3, "cannot be read as a number") for each in ("12%", "1,2,3", "5 CR", "(-5)", "1 2")),
        ("date", "04.04.2027|04.01.2027", 3, "for 2027-01-04, pass --date-order dmy; for 2027-04-01, pass --date-"),
        ("date", "25.03.27", 2, "for 2027-03-25, pass --date-order dmy; for 2025-03-27, pass --date-order ymd"),
        ("date", "25/03/2027|03/25/2027", 3, 'does not have the format of "25/03/2027" in line 2'),
        *(("date", each, 2, "cannot be read as a date") for each in ("46391", "31.02.2027", "4. März 2027", "4/13/75")),
        (None, "7|1.250,00", 3, "for 1250.00, pass --column v=number; for this text, pass --column v=text"),
        (None, "n/a|12,50", 3, "for 12.50, pass --column v=number"),
        (None, "1.250", 2, "for 1250, pass --column v=number --decimal-mark comma; for this text"),
        (None, "12.50|12,50", 3, "for 12.50, pass --column v=number; for this text"),
        ("number", "1.250|ca. 300", 3, "correct it, or pass --skip-line 3 to leave its row out"),
        (None, "25.03.2027", 2, "for 2027-03-25, pass --column v=date; for this text"),
        *((kind, "1|4.00123E+15", 3, "lost its last digits") for kind in ("text", "number", None)),
        ("text", "4,00123E+15", 2, "lost its last digits"),
        ("text", "a|#N/A", 3, "a spreadsheet's error"),
        ("text", "'000123", 2, "for 000123, remove the apostrophe"),
    ],
)
def test_a_doubt_names_its_column_line_and_readings(kind, cells, line, message):
    found = column(cells, kind)
    assert (found.rows, list(found.doubts)) == ([], [line])
    assert found.doubts[line].startswith('"v" is "')
    assert message in found.doubts[line]


@pytest.mark.parametrize("kind", ["number", None])
def test_a_declared_format_decides_and_is_strict(kind):
    assert column("1.250|900", kind, decimal_mark="comma").column("v") == ["1250", "900"]
    assert column("1.250|900", kind, decimal_mark="point").column("v") == ["1.250", "900"]
    assert "format of --decimal-mark comma" in column("900|12.5", kind, decimal_mark="comma").doubts[3]
    assert column("04/01/2027", kind and "date", date_order="mdy").column("v") == ["2027-04-01"]
    assert "format of --date-order mdy" in column("25/01/2027", kind and "date", date_order="mdy").doubts[2]


@pytest.mark.parametrize("cell", ["#N/A", "'007"])
def test_only_a_column_of_text_is_advised_to_be_sent_as_it_is(cell):
    assert ["v=text" in column(f"1.250|{cell}", kind).doubts[3] for kind in ("text", "number")] == [True, False]


def test_a_format_that_applies_to_no_column_is_refused():
    assert "name one with --column NAME=date" in column("04.01.2027", "text", date_order="dmy").doubts[0]


def test_a_declared_type_overrides_the_effect():
    assert column("1.250|#N/A", "number", declared={"v": "text"}).column("v") == ["1.250", "#N/A"]
    assert column("12,50", "text", declared={"v": "number"}).column("v") == ["12.50"]
    assert "cannot be read as a number" in column("1|n/a", None, declared={"v": "number"}).doubts[3]
    assert "lost its last digits" in column("4.00123E+15", None, declared={"v": "text"}).doubts[2]
    assert "did you mean 'v'" in column("1", None, declared={"V": "text"}).doubts[0]


def test_a_column_that_the_effect_does_not_read_needs_no_option_but_keeps_its_digits():
    assert read("id;v;w\nr1;1;1.250\nr2;2;#N/A\n", {"v": "number"}).column("w") == ["1.250", "#N/A"]
    assert "lost its last digits" in read("id;v;w\nr1;1;4E+15\n", {"v": "number"}).doubts[2]


def test_an_id_that_a_spreadsheet_has_rounded_is_refused():
    assert "lost its last digits" in read("id;a\n1,23457E+15;b\n").doubts[2]


def test_the_last_row_of_a_long_file_settles_the_first():
    assert column("1.250|" + "900|" * 2000 + "7,5", "number").column("v")[0] == "1250"


def test_a_file_that_changes_after_its_survey_stops_the_run(tmp_path):
    (path := tmp_path / "in.csv").write_text("id;v\na;1,5\nb;2,5\n")
    with path.open("rb", buffering=0) as file:
        source = Source(io.BufferedReader(file), Fields("id"), Reading(), "", ExitStack())
        target = Target(kinds={"v": "number"})
        assert not list(source.survey(target))
        path.write_text("id;v\na;1,5\nb;2.5\n")
        (_, first), (_, doubt) = source.records(target)
    assert (first["v"], "which it was not when the run began" in doubt.message) == ("1.5", True)


def test_a_pipe_stops_at_its_first_doubt():
    assert column("7,5|1.250", "number", is_pipe=True).column("v") == ["7.5", "1250"]
    found = column("900|1.250|7,5", "number", is_pipe=True)
    assert (found.rows, list(found.doubts)) == ([{"id": "r0", "v": "900"}], [3])


def test_a_file_in_another_encoding_stops_before_its_first_row():
    data = "id,payee\nr1,Ann\nr2,Zoë\n".encode("cp1252")
    assert (read(data).rows, "--encoding cp1252" in read(data).doubts[3]) == ([], True)
    assert read(data, encoding="cp1252").column("payee") == ["Ann", "Zoë"]


def test_the_options_for_spreadsheets_are_refused_for_json():
    assert "the input is JSON" in read('{"id": 1}', decimal_mark="comma").doubts[0]


ERRORS = "#DIV/0!|#N/A|#VALUE!|#REF!|#NAME?|#NUM!|#NULL!|#SPILL!|####|Err:502| #N/A |#WERT!|#NV|#NOM\u00a0?|#¡DIV/0!"
ERRORS += "|#¿NOMBRE?|#N/D|#DEEL/0!|#ДЕЛ/0!|#Н/Д|Fehler:502|エラー:502"  # noqa: RUF001 - Cyrillic on purpose


def test_error_values_are_told_from_other_text():
    assert [cell for cell in ERRORS.split("|") if not is_error_value(cell)] == []
    assert not any(map(is_error_value, ("#", "#12", "#1!", "#FFAA00", "#NEW", "#hello!", "N/A", "12:50", "Err:1")))


@pytest.mark.slow
@given(st.dictionaries(st.text(min_size=1), st.text()))
def test_the_payload_of_a_row_has_the_bytes_that_earlier_releases_sent(cells):
    row = parse_row("r", "e", FieldCheck(Fields("id"), print), 2, cells | {"id": "1"})
    assert row.command.payload == encode(cells | {"id": "1"})
