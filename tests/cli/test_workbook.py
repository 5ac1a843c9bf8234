"""Bulk input from an Excel workbook."""

import io
import re
import sys
import zipfile
from datetime import date, datetime

import pytest
from openpyxl import load_workbook
from openpyxl.cell.rich_text import CellRichText, TextBlock
from openpyxl.cell.text import InlineFont
from openpyxl.formatting.rule import CellIsRule, ColorScaleRule, DataBarRule, FormulaRule, IconSetRule, Rule
from openpyxl.styles import Border, Font, PatternFill, Side
from openpyxl.styles.differential import DifferentialStyle
from openpyxl.styles.numbers import NumberFormat
from openpyxl.worksheet.table import Table, TableStyleInfo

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


USUAL_AMOUNTS = r"""
General
@
#,##0.00;[Red]#,##0.00
#,##0.00_);\(#,##0.00\)
_("$"* #,##0.00_);_("$"* \(#,##0.00\);_("$"* "-"??_);_(@_)
_-* #,##0.00\ "€"_-;\-* #,##0.00\ "€"_-;_-* "-"??\ "€"_-;_-@_-
_ [$CHF-807]\ * #,##0.00_ ;_ [$CHF-807]\ * \-#,##0.00_ ;_ [$CHF-807]\ * "-"??_ ;@
[$€-x-euro2]\ #,##0.00;[Color10][$€-x-euro2]\ #,##0.00\-
#,##0.00\ [$zł-415]
#,##0.00"р."
#\ ##0.00\ "Kč"
#,##0.\-\-
"¥"#,##0"-";"▲"#,##0
[DBNum2][$-804]General"元"
[>=10000000]"₹"##\,##\,##\,##0;[>=100000]"₹"##\,##\,##0;"₹"##,##0
[$-401]#\٬##0\٫00
R$ #,##0.00
#,##0.00 USD
+0.00;-0.00;;@
#,##0.00 "Cr";#,##0.00 "Dr"
[=0]"-";0.0 "m2"
0.00%
%0
0.00E+00
""".strip()  # noqa: RUF001 - these are the marks of several scripts


@pytest.mark.parametrize("pattern", USUAL_AMOUNTS.splitlines())
def test_the_usual_formats_of_amounts_are_plain(pattern):
    values = [1250, -1250, 0, 12345678]
    data = workbook([["id", "v"], *enumerate(values)], {f"B{line}": pattern for line in range(2, 6)})
    assert [float(each) for each in read(data, {"v": "number"}).column("v")] == values


@pytest.mark.parametrize(
    ("value", "pattern"),
    [
        *((1250, each) for each in ("#,##0,", '0.0,,"M"', ";;;", '"paid"', '#"000"', "-0.00", "(0.00)", r"#\.##")),
        *((1250, each) for each in ("# ?/?", r"#\,##", '[>1000]"many";0', "[new]0", "WW")),
        (-1250, "0;;"),
        (10**9, "yyyy-mm-dd"),
    ],
)
@pytest.mark.parametrize("kind", ["number", "integer", "text"])
def test_a_format_that_is_not_known_to_be_plain_is_a_doubt(value, pattern, kind):
    message = cell(value, pattern, kind).doubts[2]
    assert f"its format {pattern} may show something else" in message
    assert f"pass --column v={kind};" in message
    assert float(cell(value, pattern, kind, declared={"v": kind}).column("v")[0]) == value
    assert not cell(value, pattern, None).doubts, "the effect does not read the column"


def test_text_that_its_format_does_not_show_is_a_doubt():
    assert "give the cell the format General" in cell("Ada", ";;;", "text").doubts[2]
    assert cell("Ada", "0;;", "text").column("v") == ["Ada"]


def with_built_in(value, number):
    return rewritten(workbook([["id", "v"], ["r1", value]], {"B2": "0%"}), b'numFmtId="9"', b'numFmtId="%d"' % number)


@pytest.mark.parametrize("number", [*range(14, 18), *range(27, 32), *range(34, 37), *range(50, 59), *range(71, 75), 81])
def test_a_date_in_a_built_in_format_is_read(number):
    assert read(with_built_in(46418, number)).column("v") == ["2027-01-31"]


def test_the_other_built_in_formats_are_times_or_numbers_or_a_doubt():
    assert [read(with_built_in(0.5, each)).column("v") for each in (32, 55, 44, 60)] == (
        [["12:00:00"]] * 2 + [["0.50"]] * 2
    )
    assert "[built-in 99] may show" in read(with_built_in(46418, 99)).doubts[2]


@pytest.mark.parametrize(
    "pattern",
    [
        r"[$-F800]dddd\,\ mmmm\ dd\,\ yyyy",
        r"DD\.MM\.YYYY;@",
        '[$-ja-JP]ggge"年"m"月"d"日"(aaa)',
        "[$-404]e-m-d",
        "[$-th-TH,107]d mmmm bbbb",
        '[$-FC19]d mmmm yyyy "г."',  # noqa: RUF001 - this is a Cyrillic letter
    ],
)
def test_the_usual_formats_of_dates_are_plain(pattern):
    assert cell(46418, pattern, "date").column("v") == ["2027-01-31"]


def test_a_style_in_a_program_s_own_form_is_read_in_its_usual_one():
    wrapped = rb"<AlternateContent><Choice><own/></Choice><Fallback>\g<0></Fallback></AlternateContent>"
    data = rewritten(with_built_in(46418, 31), b'<font>.*?</font>|<xf numFmtId="31"[^>]*/>', wrapped)
    assert read(data).column("v") == ["2027-01-31"]


def test_a_link_to_a_part_that_the_writer_has_left_out_does_no_harm():
    link = b'<Relationship Id="texts" Target="texts.xml" Type="http://example.org/sharedStrings"/></Relationships>'
    assert read(rewritten(workbook([["id"], ["a"]]), b"</Relationships>", link)).column("id") == ["a"]


def test_dates_count_from_1904_if_the_workbook_says_so():
    data = rewritten(with_built_in(46418 - 1462, 31), b"<workbookPr ?/>", b'<workbookPr date1904="true"/>')
    assert read(data).column("v") == ["2027-01-31"]


def test_an_error_is_a_doubt_and_a_remark_beside_the_table_is_not():
    assert "a spreadsheet's error" in cell("#N/A").doubts[2]
    assert read(workbook([["id", "v"], ["r1", 1, "", "checked"], ["r2"]])).rows == [
        {"id": "r1", "v": "1"},
        {"id": "r2", "v": ""},
    ]


def rewritten(data, pattern, replacement, more_parts=()):
    """The workbook as another program writes it."""
    with zipfile.ZipFile(io.BytesIO(data)) as sound:
        parts = {name: sound.read(name) for name in sound.namelist()} | dict(more_parts)
    assert any(re.search(pattern, part) for part in parts.values())
    with zipfile.ZipFile(result := io.BytesIO(), "w") as archive:
        for name, part in parts.items():
            archive.writestr(name, re.sub(pattern, replacement, part))
    return result.getvalue()


def test_rows_beyond_the_size_that_a_sheet_states_are_read():
    assert read(rewritten(workbook([["id"], ["a"], ["b"]]), b'"A1:A3"', b'"A1:A2"')).column("id") == ["a", "b"]
    with pytest.raises(CommandInvalid, match="several sheets"):
        read(rewritten(workbook([["id"], ["a"]], May=[[], ["id"], ["b"]]), b'"A2:A3"', b'"A1"'))


@pytest.mark.parametrize("hiding", [b'r="3" hidden="1"', b'hidden="true"', b'ht="0"', b'ht="0.75" customHeight="1"'])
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


ROWS = [["id", "v", "state"], ["r1", 5, "open"], ["r2", 0, "Void"], ["r3", 9, "open"]]
STRUCK = Font(strike=True)


def changed(change, rows=ROWS):
    book = load_workbook(io.BytesIO(workbook(rows)))
    change(book.active)
    book.save(saved := io.BytesIO())
    return saved.getvalue()


def with_rule(rule, area="A2:C1048576", rows=ROWS):
    return changed(lambda sheet: sheet.conditional_formatting.add(area, rule), rows)


def striking(formula, area="A2:C1048576", rows=ROWS):
    return with_rule(FormulaRule([formula], font=STRUCK), area, rows)


def with_style(name, **style):
    return changed(lambda sheet: [setattr(sheet[name], *each) for each in style.items()])


def with_row(line, **style):
    return changed(lambda sheet: [setattr(sheet.row_dimensions[line], *each) for each in style.items()])


def with_runs(*runs):
    return changed(lambda sheet: sheet.cell(3, 3, CellRichText(*runs)))


def with_shared_text(item):
    link = b'<Relationship Id="texts" Target="texts.xml" Type="http://example.org/sharedStrings"/>'
    part = b'<sst xmlns="http://schemas.openxmlformats.org/spreadsheetml/2006/main"><si>%s</si></sst>' % item
    data = rewritten(workbook(ROWS), b'(?=<Relationship [^>]*/styles")', link, {"xl/texts.xml": part})
    return rewritten(data, b'<c r="C3".*?</c>', b'<c r="C3" t="s"><v>0</v></c>')


def with_newer_rule():
    rule = b"""<extLst><ext xmlns:x="newer" xmlns:m="formulas"><x:conditionalFormattings><x:conditionalFormatting>
        <x:cfRule type="expression"><m:f>$C2="void"</m:f><x:dxf><font><strike/></font></x:dxf></x:cfRule>
        <m:sqref>A3:C3</m:sqref></x:conditionalFormatting></x:conditionalFormattings></ext></extLst></worksheet>"""
    return rewritten(workbook(ROWS), b"</worksheet>", rule)


def with_table(font):
    data = changed(lambda sheet: sheet.add_table(Table(1, "T", "A1:C4", tableStyleInfo=TableStyleInfo("Own"))))
    style = b'<tableStyle name="Own"><tableStyleElement type="firstRowStripe" dxfId="0"/></tableStyle>'
    own = b"<dxfs><dxf><font>%s</font></dxf></dxfs><tableStyles>%s</tableStyles>" % (font, style)
    return rewritten(data, b"<tableStyles[^>]*/>", own)


STRIKES = {
    "font": lambda: with_style("B3", font=STRUCK),
    "diagonal": lambda: with_style("B3", border=Border(diagonal=Side("thin"), diagonalDown=True)),
    "row": lambda: with_row(3, font=STRUCK),
    "part of a text": lambda: with_runs("paid ", TextBlock(InlineFont(strike=True), "twice")),
    "part of a shared text": lambda: with_shared_text(b"<r><t>a</t></r><r><rPr><strike/></rPr><t>b</t></r>"),
    "rule": lambda: striking('$C2="void"'),
    "rule for the others": lambda: striking('$C1 <> "open"', "A1:A9 C1:C9"),
    "rule in one column": lambda: striking('C2="void"', "A2:A9"),
    "rule for a value": lambda: with_rule(CellIsRule("equal", ['"void"'], font=STRUCK), "C2:C9"),
    "check box": lambda: striking("$C2", rows=[ROWS[0], ["r1", 5, False], ["r2", 0, True], ["r3", 9, 0]]),
    "truth value": lambda: striking("$C2=FALSE()", rows=[ROWS[0], ["r1", 5, True], ["r2", 0], ["r3", 9, True]]),
    "newer rule": with_newer_rule,
    "closed group": lambda: rewritten(with_row(3, outlineLevel=1), b'<row r="4"', b'<row r="4" collapsed="1"'),
    "usual height": lambda: rewritten(
        rewritten(workbook(ROWS), b'defaultRowHeight="15"', b'defaultRowHeight="0" customHeight="1"'),
        b'<row r="([124])"',
        rb'<row r="\1" ht="15"',
    ),
}


@pytest.mark.parametrize("form", STRIKES)
def test_a_row_that_is_struck_through_or_out_of_sight_is_a_doubt(form):
    data = STRIKES[form]()
    ((line, message),) = read(data, {"v": "number"}).doubts.items()
    assert (line, "struck through" in message, "--keep-line 3 or --skip-line 3" in message) == (3, True, True)
    assert read(data, {"v": "number"}, skip_lines={3}).column("v") == ["5", "9"]
    assert read(data, {"v": "number"}, keep_lines={3}).column("v") == ["5", "0", "9"]


@pytest.mark.parametrize(
    "made",
    [
        lambda: striking("$B2<TODAY()"),
        lambda: striking('$C3="void"'),
        lambda: striking('A2="void"'),
        lambda: striking('$C2="void"', rows=[ROWS[0], ["r1", 5, "=D2"], ["r2", 0, "=D3"], ["r3", 9, "=D4"]]),
        lambda: with_rule(
            Rule("expression", formula=["$B2>1"], dxf=DifferentialStyle(numFmt=NumberFormat(200, ";;;")))
        ),
        lambda: with_table(b"<strike/>"),
        lambda: changed(lambda sheet: setattr(sheet.column_dimensions["B"], "font", STRUCK)),
    ],
)
def test_every_row_that_a_rule_or_style_may_strike_is_a_doubt(made):
    for kept in range(3):
        assert [*read(made(), {"v": "number"}, keep_lines={*range(2, 2 + kept)}).doubts] == [2 + kept]
    assert read(made(), {"v": "number"}, keep_lines={2, 3, 4}).column("v") == ["5", "0", "9"]


@pytest.mark.parametrize(
    "made",
    [
        lambda: with_style("D3", font=STRUCK),
        lambda: with_style("B3", font=Font(strike=False, bold=True), border=Border(diagonalUp=True)),
        lambda: with_row(3, height=8, outlineLevel=1),
        lambda: with_runs("paid ", TextBlock(InlineFont(b=True), "once")),
        lambda: with_table(b"<b/>"),
        lambda: striking('$C2="cancelled"'),
        lambda: striking("$B2<TODAY()", "E2:E9 A7:C9"),
        lambda: with_rule(FormulaRule(["$B2<TODAY()"], font=Font(color="FF0000"), fill=PatternFill(bgColor="FFFF00"))),
        lambda: with_rule(Rule("top10", rank=1, dxf=DifferentialStyle(numFmt=NumberFormat(200, "#,##0.00")))),
        lambda: with_rule(DataBarRule("min", None, "max", None, "0000FF")),
        lambda: with_rule(ColorScaleRule("min", None, "FF0000", end_type="max", end_color="00FF00")),
        lambda: with_rule(IconSetRule("3Arrows", "percent", [0, 33, 67])),
        lambda: rewritten(workbook(ROWS), b"<sheetFormatPr", b'<sheetFormatPr zeroHeight="1"'),
    ],
)
def test_ordinary_styles_and_rules_are_plain(made):
    assert read(made(), {"v": "number"}).column("v") == ["5", "0", "9"]


def test_a_shared_text_is_read_without_its_guide_to_pronunciation():
    data = with_shared_text(b"<r><t>a_x005F_x000D_</t></r><r><t>b</t></r><rPh><t>guide</t></rPh>")
    assert read(data).column("state")[1] == "a_x000D_b"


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
    for options in ({}, {"declared": {"v": "text"}}, {"trust_formulas": True}):
        assert "recalculate the workbook" in read(data, {"v": "number"}, **options).doubts[2]
    data = with_formula([["r1", 5, "Ada"], ["r2", 7, "Bob"], ["Total", "=SUM(B2:B3)"]], saved, is_marked=is_marked)
    assert read(data, {"v": "number"}).column("v") == ["5", "7"]


def refilled(saved=b"<v>100</v>", rows=(["r1", "=2*50"],)):
    """As by ExcelJS, which keeps a formula's old value, and names Excel as the file's writer."""
    return with_formula(rows, saved, is_marked=False)


def from_excel(data):
    return rewritten(data, b"<calcChain/>", b"<calcChain/>", {"xl/calcChain.xml": b"<calcChain/>"})


def from_libreoffice(data):
    return rewritten(data, b"<Application>[^<]*", b"<Application>LibreOffice/7.4.7.2$Linux_X86_64")


@pytest.mark.parametrize("saved_by", [from_excel, from_libreoffice])
def test_a_formula_gives_the_value_that_a_spreadsheet_has_calculated(saved_by):
    assert read(saved_by(refilled())).column("v") == ["100"]
    assert read(saved_by(refilled(b"<v>0</v>"))).column("v") == ["0"]
    assert read(saved_by(rewritten(refilled(b"<v></v>"), b'r="B2"', b'r="B2" t="str"'))).column("v") == [""]


@pytest.mark.parametrize(
    "made",
    [
        refilled,
        lambda: rewritten(from_excel(refilled()), b"<calcPr", b'<calcPr fullCalcOnLoad="true"'),
        lambda: rewritten(from_excel(refilled()), b"<calcPr", b'<calcPr calcMode="manual" calcOnSave="0"'),
        lambda: rewritten(from_excel(refilled()), b"<calcPr", b'<calcPr calcCompleted="0"'),
        lambda: rewritten(from_excel(refilled()), b"</sheetData>", b'</sheetData><sheetCalcPr fullCalcOnLoad="1"/>'),
        lambda: rewritten(refilled(), b"<f>.*</f>", b'<f t="shared" si="0"/>'),
        lambda: rewritten(workbook([["id", "v"], ["r1", 100]]), b'(<c r="B1".*?>)', rb'\1<f t="array" ref="B1:B2"/>'),
    ],
)
def test_any_other_saved_value_is_a_doubt_that_one_option_settles(made):
    assert re.search('"v" is "100", .*or pass --trust-formulas', read(made(), {"v": "number"}).doubts[2])
    assert read(made(), {"v": "number"}, trust_formulas=True).column("v") == ["100"]
    assert not read(made(), {}).doubts, "the effect does not read the column"


def test_a_row_of_formulas_whose_old_values_are_empty_is_not_taken_for_an_empty_row():
    data = refilled(b"<v></v>", [["r1", 5, "Ada"], ["=Z1", "=Z2", "=Z3"]])
    assert "--trust-formulas" in read(rewritten(data, b"><f>", b' t="str"><f>'), {"v": "number"}).doubts[3]


def test_a_refilled_workbook_is_paid_and_cancelled_only_with_the_option(cluster, tmp_path):
    (path := tmp_path / "in.xlsx").write_bytes(refilled(rows=[["=A1+99", 5]]))
    code, body = bulk(cluster, f"@{path}")
    assert (code, body["submitted"], "--trust-formulas" in body["problems"][0]["message"]) == (2, 0, True)
    assert counts(bulk(cluster, f"@{path}", "--trust-formulas")[1]) == {"done": 1}
    cancel = ("command", "cancel", "--resource", "ledger", "--effect", "credit", "--bulk", f"@{path}", "--yes")
    assert "--trust-formulas" in run(*cancel, "--endpoints", cluster.endpoints).stderr
    assert run(*cancel, "--trust-formulas", "--endpoints", cluster.endpoints).exit_code == 0


def test_the_strict_format_is_read():
    data = workbook([["id", "due", "v"], ["r1", date(2027, 1, 31), 12.5]], {"C2": "0.00"})
    data = rewritten(data, b't="n"><v>46418', b't="d"><v>2027-01-31')
    data = rewritten(
        data, rb"schemas.openxmlformats.org/(spreadsheetml|officeDocument)/2006", rb"purl.oclc.org/ooxml/\1"
    )
    assert read(data).rows == [{"id": "r1", "due": "2027-01-31", "v": "12.50"}]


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
    disordered = rewritten(workbook([["id"], ["a"], ["b"]]), b'<row r="3"', b'<row r="2"')
    for broken in (other.getvalue(), data[:-100], disordered, rewritten(data, b"<sheet [^>]*>", b"")):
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
