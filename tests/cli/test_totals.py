"""A spreadsheet's totals, titles and notes are not submitted as commands."""

import pytest

from .bulk_helpers import bulk, counts, write
from .reading import read
from .running import run, run_json

HEAD, ROWS = "id,customer,amount,note\n", "o-1,Ann,1200.00,first\no-2,Bob,20.25,\n"
ORDERS = HEAD + ROWS
GERMAN = "id;Kunde;Betrag\no-1;Ann;1.200,00 €\no-2;Bob;20,25 €\n"
KINDS = {"amount": "number", "Betrag": "number"}


@pytest.mark.parametrize(
    "row",
    [
        "Total,,1220.25,",
        " TOTAL: ,,9.99,",
        'Grand Total,,"$1,220.25",',
        "Total (2 orders),,=SUM(C2:C3),",
        "Total,all,1220.25,",
        ",Total,1220.25,",
        ",,1220.25,",
        "ИТОГО,,1,",
        "合計\uff1a,,1,",
        "Exported on Monday",
        "Page 1 of 1,,,",
        "Approved by,Dana,,",
        ",February,,",
    ],
)
@pytest.mark.parametrize("is_above", [False, True])
def test_a_total_or_a_note_is_skipped_below_or_above_its_rows(row, is_above):
    found = read(f"{HEAD}{row}\n{ROWS}" if is_above else f"{ORDERS}{row}\n", KINDS)
    assert (found.column("id"), found.skipped) == (["o-1", "o-2"], [2 if is_above else 4])


@pytest.mark.parametrize(
    "text",
    [
        ORDERS + "Heildarupphæð,,1220.25,\n",
        ORDERS + "Average,,610.13,\n",
        ORDERS + "o-3,Total,1220.25,\n",
        ORDERS + "Total,Cy,5,\n",
        "id,mail,zip\nann1,a@x,10115\nbob2,b@x,20095\ncarl,c@x,\n",
        ORDERS + "o-3,Total,999,\n",
        ORDERS + "o-3,Total January,1220.25,\n",
        "id,payee,amount,note\no-1,a,1,rent\no-2,b,2,fee\nLump sum 3,Cy,5000,\n",
        "id,amount\no-1,1\no-2,2\n,5\n",
        GERMAN + "Alles zusammen;EUR;1 220,26\n",
        "id\tamount\nann\t1\nbob\t2\nSous-total\t3\n",
    ],
)
def test_a_row_that_may_be_a_total_stops_the_run_until_an_option_decides(text):
    assert "for a total, pass --skip-line 4; for a command, pass --keep-line 4" in read(text, KINDS).doubts[4]
    assert len(read(text, KINDS, skip_lines=frozenset({4})).column("id")) == 2
    assert len(read(text.replace("€", ""), KINDS, keep_lines=frozenset({4})).column("id")) == 3


@pytest.mark.parametrize(
    "text",
    [
        ORDERS + "o-3,,1220.25,\n",
        ORDERS + "total-3,,5,\n",
        ORDERS + "last,Cy,5,\n",
        ORDERS + "o-3,Total Energies,12,the total due\n",
        "id,amount,count,note\n1,10,1,x\n2,25,1,y\n3,70,2,\n4,33,5,z\n",
        "id,note\nanna,welcome\nben,welcome\nsuma,welcome\ncarl,\n",
        "id,amount\nanna,5\nben,7\nsuma,3\n",
        "id,amount\nanna,5\nsuma,5\nben,5\n",
        "id,amount\na,1\nb,2\nc,3\n",
        "id,amount\no-1,0\no-2,0\nlast,0\n",
        "id,amount\n" + "".join(f"o-{at},10\no-{at}b,10\n{'x' * (at + 1)},{20 + at}\n" for at in range(9)),
    ],
)
def test_ordinary_rows_are_kept(text):
    assert len(read(text, KINDS).column("id")) == text.count("\n") - 1


@pytest.mark.parametrize(
    ("rows", "skipped"),
    [
        ("a1,1 a2,2 A_Total,3 b1,4 B_Total,4 Grand_Total,7", [4, 6, 7]),
        ("Grand_Total,7 A_Total,3 a1,1 a2,2 B_Total,4 b1,4", [2, 3, 6]),
    ],
)
def test_subtotals_are_found_by_the_rows_on_either_side(rows, skipped):
    found = read("id,amount\n" + rows.replace(" ", "\n").replace("_", " "), KINDS)
    assert (found.column("id"), found.skipped) == (["a1", "a2", "b1"], skipped)


def test_a_total_is_found_far_below_the_rows_that_show_what_is_usual():
    rows = "".join(f"o-{number},{number}\n" for number in range(1500))
    found = read(f"id,amount\n{rows}Total,{sum(range(1500))}\n", KINDS)
    assert (len(found.rows), found.skipped) == (1500, [1502])


def test_each_row_of_a_footer_with_amounts_is_a_doubt():
    assert list(read(ORDERS + "Net,,1220.25,\nVAT,,244.05,\nGross,,1464.30,\n", KINDS).doubts) == [4, 5, 6]


def test_a_row_that_a_results_file_marks_is_skipped_unless_it_is_kept():
    text = "id,amount,fencepost_id,fencepost_state,fencepost_result,fencepost_error\no-1,5,,skipped,,\n"
    assert (read(text).skipped, read(text, keep_lines=frozenset({2})).column("id")) == ([2], ["o-1"])


def test_one_unusual_row_is_found_among_many_usual_ones():
    rows = "id,payee,amount,\n" + "".join(f"o-{number},Ann,1,\n" for number in range(9))
    assert read(rows, KINDS, skip_lines=frozenset({3})).skipped == [3]
    assert list(read(rows + "o-9,,9,\n", KINDS).doubts) == [11]
    assert "a column without a name" in read(rows + "o-9,Ann,1,250\n", KINDS).rows[-1]


def test_a_row_that_only_lacks_its_id_is_not_skipped():
    found = read(ORDERS + ",Total Energies,5,\n", KINDS)
    assert (found.column("customer")[-1], found.skipped) == ("Total Energies", [])


def test_a_pipe_skips_a_total_that_the_rows_above_confirm_and_stops_at_any_other():
    assert read("id,amount\no-1,1\no-2,2\nTotal,3\n", KINDS, is_pipe=True).skipped == [4]
    found = read(f"{HEAD}Total,,1220.25,\n{ROWS}", KINDS, is_pipe=True)
    assert (found.rows, list(found.doubts)) == ([], [2])


def test_skipped_rows_are_named_and_fail_nothing(cluster, tmp_path):
    source = write(tmp_path / "in.csv", ["Orders of May", "", HEAD + "Total,,1220.25,", ROWS + "Exported on Monday"])
    told = run("submit", "ledger", "credit", "--bulk", source, "--endpoints", cluster.endpoints, "--dry-run").stdout
    assert 'skipped line 1, a title: "Orders of May"\nskipped line 4, a total: "Total 1220.25"\n' in told
    code, body = bulk(cluster, source, "--stop-on-error")
    assert (code, counts(body), sorted(cluster.ids())) == (0, {"done": 2}, ["o-1", "o-2"])
    assert [(each["line"], each["as"]) for each in body["skipped_rows"]] == [
        (1, "a title"),
        (4, "a total"),
        (7, "a note"),
    ]


def test_allow_sums_submits_a_total(cluster):
    words = ("submit", "ledger", "credit", "--bulk", "-", "--endpoints", cluster.endpoints, "--allow-sums")
    code, body = run_json(*words, input=ORDERS.replace("o-", "p-") + "Total,,1220.25,\n")
    assert (code, body["done"], "Total" in cluster.ids()) == (0, 3, True)
