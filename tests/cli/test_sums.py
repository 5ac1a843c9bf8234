"""Rows of totals in CSV exports are not submitted as commands."""

import io
import json

import pytest

from fencepost.cli.bulk.formats import records
from fencepost.cli.bulk.sums import HELD_MAX, without_sums

from .running import run_json

ORDERS = "id,customer,amount,note\no-1,Ann,1200.00,first\no-2,Bob,20.25,\n"
GERMAN = "id;Kunde;Betrag\no-1;Ann;1.200,00 €\no-2;Bob;20,25 €\n"


def refused_lines(text):
    found = list(records(io.BufferedReader(io.BytesIO(text.encode())), "id"))
    assert len(found) == len([line for line in text.splitlines() if line.strip(",;")]) - 1, "a row was lost"
    return sorted(number for number, each in found if not isinstance(each, str) and "--allow-sums" in each.message)


@pytest.mark.parametrize(
    "text",
    [
        ORDERS + "Total,,1220.25,\n",
        ORDERS + " TOTAL: ,,9.99,\n\n,,,\n",
        ORDERS + 'Grand Total,,"$1,220.25",\n',
        ORDERS + "Total (2 orders),,=SUM(C2:C3),\n",
        ORDERS + ",Total,1220.25,\n",
        ORDERS + "Total,,1220.25,\nExported on Monday\n",
        ORDERS + "ИТОГО,,1,\n",
        ORDERS + "合計\uff1a,,1,\n",
        ORDERS + "Heildarupphæð,,1220.25,\n",
        GERMAN + "Gesamtsumme;;1.220,25 €\n",
        GERMAN + "Alles zusammen;EUR;1 220,26\n",
        "id\tamount\nann\t1\nbob\t2\nSous-total\t3\n",
        "id,who,amount\nann,A,5.00\nbob,B,(2.00)\nbalance,,3\n",
    ],
)
def test_a_final_row_of_totals_is_refused(text):
    assert refused_lines(text) == [4]


@pytest.mark.parametrize(
    "text",
    [
        ORDERS + "o-3,Total,1220.25,\n",
        ORDERS + "o-3,,1220.25,\n",
        ORDERS + "total-3,,5,\n",
        ORDERS + "last,,5,\n",
        ORDERS + "total,Cy,5,\no-3,Di,6,\n",
        "id,note\nanna,welcome\nben,welcome\nsuma,welcome\n",
        "id,amount\nanna,5\nben,7\nsuma,3\n",
        "id,amount\nanna,5\nsuma,5\nben,5\n",
        "id,amount\na,1\nb,2\nc,3\n",
        "id,amount\nShell,1\nEni,2\nTotal Energies,4\n",
        "id,amount\no-1,0\no-2,0\nlast,0\n",
    ],
)
def test_ordinary_rows_are_kept(text):
    assert refused_lines(text) == []


def test_subtotals_that_add_up_are_refused_anywhere():
    assert refused_lines("id,n\na1,1\na2,2\nA Total,3\nb1,4\nB Total,4\nGrand Total,7\n") == [4, 6, 7]


def test_only_a_bounded_number_of_possible_total_rows_is_held_back():
    def rows():
        yield 1, {"id": "o-1"}
        assert passed == [1]
        yield from ((number, {"id": "total"}) for number in range(2, HELD_MAX + 3))
        assert passed == list(range(1, HELD_MAX + 3))

    passed = []
    for number, _ in without_sums(rows(), "id"):
        passed.append(number)


def test_a_row_of_totals_does_not_stop_other_rows_and_allow_sums_submits_it(cluster):
    words = ("submit", "ledger", "credit", "--bulk", "-", "--endpoints", cluster.endpoints)
    text = ORDERS + "Total,,1220.25,\n"
    code, body = run_json(*words, input=text)
    assert (code, body["refused"], sorted(cluster.ids())) == (2, 1, ["o-1", "o-2"])
    (problem,) = body["problems"]
    assert (problem["line"], f"{json.dumps('Total')} looks like a spreadsheet's sum" in problem["message"]) == (4, True)
    code, body = run_json(*words, "--allow-sums", input=text)
    assert (code, body["replayed"], cluster.ids()[-1]) == (0, 2, "Total")
