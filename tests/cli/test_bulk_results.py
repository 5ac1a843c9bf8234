"""``submit --bulk`` with ``--map``, ``--encoding`` and ``--results``."""

import codecs
import csv
import io
import json
import re
import signal
import tempfile
from contextlib import ExitStack

import pytest
from hypothesis import given
from hypothesis import strategies as st

from fencepost.base.errors import NotFound
from fencepost.cli.bulk.escapes import escaped, unescaped
from fencepost.cli.bulk.fields import Fields, likeliest
from fencepost.cli.bulk.layout import RESULT_COLUMNS, Reading
from fencepost.cli.bulk.results import CELL_CHARACTERS_MAX, Results
from fencepost.cli.bulk.scratch import scratch_database
from fencepost.cli.bulk.source import Source
from fencepost.cli.bulk.summary import Fate, LineOutcome, Status
from fencepost.cli.bulk.target import Target

from .bulk_helpers import PAYOUTS, bulk, counts, write
from .nodes import Cluster
from .running import run, run_json, start


@pytest.fixture(scope="module")
def running_payouts(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("payouts"), definitions=PAYOUTS) as cluster:
        yield cluster


@pytest.fixture
def payouts(running_payouts):
    running_payouts.begin_test()
    return running_payouts


def rows_of(path, **dialect):
    with path.open(newline="", encoding="utf-8") as file:
        return list(csv.reader(file, **dialect))


@pytest.mark.parametrize(
    ("mark", "encoding", "separator", "ending"),
    [
        (b"", "utf-8", ",", "\n"),
        (b"", "utf-8", ", ", "\n"),
        (codecs.BOM_UTF8, "utf-8", ";", "\r\n"),
        (codecs.BOM_UTF16_LE, "utf-16-le", "\t", "\r\n"),
        (codecs.BOM_UTF16_BE, "utf-16-be", "|", "\r"),
        (codecs.BOM_UTF32_LE, "utf-32-le", ",", "\n"),
        (b"", "cp1252", ";", "\r\n"),
    ],
)
def test_results_are_written_as_the_input_is_and_can_be_submitted_again(
    payouts, tmp_path, mark, encoding, separator, ending
):
    prefix, results, again = f"{tmp_path.name}-", tmp_path / "results.csv", tmp_path / "again.csv"
    lines = [separator.join(each) for each in (("Ref", "Empfänger", "cents"), ("1", '"Zoë"', "5"), ("2", "Bo", "-7"))]
    (tmp_path / "in.csv").write_bytes(mark + ending.join(lines).encode(encoding))
    options = ("--map", "id=Ref", "--map", "payee=Empfänger", "--id-prefix", prefix, "--encoding", "cp1252")
    options = options if mark or encoding == "cp1252" else options[:-2]
    code, body = bulk(payouts, f"@{tmp_path / 'in.csv'}", *options, "--results", str(results))
    assert (code, counts(body)) == (8, {"done": 1, "failed": 1})
    error = payouts.get(f"{prefix}2")["error"]
    added = (
        RESULT_COLUMNS,
        (f"{prefix}1", "succeeded", '"{""payee"":""Zoë""}"', ""),
        (f"{prefix}2", "failed", "", error),
    )
    lines[1] = lines[1].replace('"', "")
    expected = "".join(separator.join((line, *more)) + ending for line, more in zip(lines, added, strict=True))
    assert results.read_bytes() == mark + expected.encode(encoding)
    code, body = bulk(payouts, f"@{results}", *options, "--results", str(again))
    assert (code, counts(body), body["failed_earlier"]) == (8, {"replayed": 1, "failed": 1}, 1)
    assert again.read_bytes() == mark + expected.encode(encoding)


def test_rows_that_are_refused_keep_their_place_and_stay_refused(payouts, tmp_path):
    lines = [
        "sep=;",
        "Payouts",
        "id;payee;cents",
        'r1;"two\nlines";1',
        "r2;short",
        "r3;long;3;more",
        ";nobody;4",
        "Total;;5",
    ]
    results = tmp_path / "results.csv"
    _, first = bulk(payouts, write(tmp_path / "in.csv", lines), "--results", str(results))
    found = rows_of(results, delimiter=";")
    assert found[:3] == [["sep=", ""], ["Payouts"], ["id", "payee", "cents", *RESULT_COLUMNS]]
    assert [(*row[:3], row[4]) for row in found[3:]] == [
        ("r1", "two\nlines", "1", "succeeded"),
        ("r2", "short", "", "refused"),
        ("r3", "long", "3", "refused"),
        ("", "nobody", "4", "refused"),
        ("Total", "", "5", "skipped"),
    ]
    _, second = bulk(payouts, f"@{results}")
    assert (counts(first), counts(second)) == ({"done": 1, "refused": 3}, {"replayed": 1, "refused": 3})


def test_invalid_csv_stops_a_file_before_its_first_row(payouts, tmp_path):
    code, body = bulk(payouts, write(tmp_path / "in.csv", ["id,payee,cents", "q1,a,1", 'q2,"ok"x,2', "q3,c,3"]))
    assert (code, body["stopped"], payouts.ids()) == (2, "at line 3: COMMAND_INVALID", [])


@pytest.mark.parametrize("flags", [(), ("--dry-run",), ("--replace", "failed")])
def test_of_two_equal_rows_only_the_first_has_the_state_of_their_command(payouts, tmp_path, flags):
    source, results = write(tmp_path / "in.csv", ["id,payee,cents", *[f"twice{len(flags)},a,5"] * 2]), tmp_path / "out"
    result = run(
        "submit",
        "ledger",
        "credit",
        "--bulk",
        source,
        "--results",
        str(results),
        "--endpoints",
        payouts.endpoints,
        *flags,
    )
    assert [row[4] for row in rows_of(results)[1:]] == ["valid" if "--dry-run" in flags else "succeeded", "repeated"]
    assert ("it repeats line 2" in result.stderr, "sum of 'cents': 5\n" in result.stdout) == (True, True)


def test_empty_rows_keep_the_numbers_of_the_others(payouts, tmp_path):
    source = write(tmp_path / "in.csv", ["id,payee,cents", "", "g1,a,1", ",,", "id,payee,cents", "g2,a,2"])
    bulk(payouts, source, "--results", str(tmp_path / "results.csv"))
    assert [row[:1] for row in rows_of(tmp_path / "results.csv")] == [["id"], [], ["g1"], [], [], ["g2"]]


@pytest.mark.parametrize(
    ("added", "options", "kept"),
    [
        (RESULT_COLUMNS, (), []),
        (RESULT_COLUMNS, ("--id-field", "fencepost_id"), ["fencepost_id"]),
        (RESULT_COLUMNS[:3], (), RESULT_COLUMNS[:3]),
    ],
)
def test_which_columns_of_a_results_file_are_left_out(payouts, tmp_path, added, options, kept):
    name = f"left{len(kept)}"
    lines = [",".join(("id,payee,cents", *added)), f"{name},a,1" + f",{name}" * len(added)]
    assert bulk(payouts, write(tmp_path / "in.csv", lines), *options)[0] == 0
    assert json.loads(payouts.get(name)["payload"]).keys() == {"id", "payee", "cents", *kept}


@pytest.mark.parametrize("slip", [("--dry-run",), ("--id-field", "ref"), ("--map", "payee=who")])
def test_a_run_without_outcomes_keeps_the_earlier_results(payouts, tmp_path, slip):
    source, results = write(tmp_path / "in.csv", ["id,payee,cents", "kept,a,1"]), tmp_path / "results.csv"
    options = (
        "submit",
        "ledger",
        "credit",
        "--bulk",
        source,
        "--endpoints",
        payouts.endpoints,
        "--results",
        str(results),
    )
    run(*options)
    earlier = results.read_text()
    assert "is from an earlier run, and is kept" in run(*options, *slip).stderr
    assert (results.read_text(), "succeeded" in earlier) == (earlier, True)


@pytest.mark.parametrize("text", ["id,payee,cents\ne,Café,1\nf,Zoë,2\n", '{"id": "e", "payee": "Café", "cents": 1}\n'])
@pytest.mark.parametrize(("encoding", "warnings"), [("utf-8", 1), ("utf-8-sig", 0), ("cp1252", 0)])
def test_utf_8_that_is_read_in_another_encoding_gets_one_warning(payouts, tmp_path, text, encoding, warnings):
    (tmp_path / "in").write_text(text, encoding)
    options = ("--endpoints", payouts.endpoints, "--dry-run", "--encoding", "cp1252")
    result = run("submit", "ledger", "credit", "--bulk", f"@{tmp_path / 'in'}", *options)
    assert (result.exit_code, result.stderr.count("looks like UTF-8")) == (0, warnings)


def test_json_input_gives_json_lines(payouts, tmp_path):
    rows, results = [{"id": "j1", "payee": "a", "cents": 1}, "{broken"], tmp_path / "results.jsonl"
    bulk(payouts, write(tmp_path / "in.jsonl", rows), "--results", str(results))
    first, second = map(json.loads, results.read_text().splitlines())
    assert first == {
        "line": 1,
        "id": "j1",
        "state": "succeeded",
        "result": {"payee": "a"},
        "error": None,
        "input": rows[0],
    }
    assert (second["line"], second["state"], second["input"]) == (2, "refused", "{broken")


@pytest.mark.parametrize("kept", [False, True])
def test_results_are_complete_after_a_resumed_run(payouts, tmp_path, kept):
    source = write(tmp_path / "in.csv", ["id,payee,cents", f"a{kept},a,1", f"b{kept},b,-1", f"c{kept},c,3"])
    resume = ("--resume-file", str(tmp_path / "resume"))
    bulk(payouts, source, *resume, *(("--results", str(tmp_path / "first.csv")) if kept else ()))
    bulk(payouts, source, "--results", str(tmp_path / "repeated.csv"))
    if kept:  # The resume file has the results, so it does not matter what the cluster has forgotten.
        payouts.tap.refused["command.get"] = NotFound("forgotten")
        payouts.tap.rewrite["status"] = lambda status: status | {"outbox": status["outbox"] | {"forgotten": 3}}
    _, body = bulk(payouts, source, *resume, "--results", str(tmp_path / "resumed.csv"))
    assert (body["resumed"], body["submitted"], body["failed_earlier"]) == (3, 0, 1)
    found = rows_of(tmp_path / "resumed.csv")
    assert [row[4:6] for row in found[1:]] == [
        ["succeeded", '{"payee":"a"}'],
        ["failed", ""],
        ["succeeded", '{"payee":"c"}'],
    ]
    assert found == rows_of(tmp_path / "repeated.csv")


def test_an_interrupted_run_says_so_and_accounts_for_every_row(cluster, tmp_path):
    source = write(tmp_path / "in.csv", ["id,note", *(f"i{number},x" for number in range(3000)), "Total,"])
    cluster.held.add("i2")
    options = ("--endpoints", cluster.endpoints, "--window=1", "--results", str(tmp_path / "results.csv"))
    reading = ("--column", "note=text", "--keep-line", "2")
    process = start("submit", "bank", "pay", "--bulk", source, *options, *reading)
    cluster.wait_for("i2", "dispatched")
    process.send_signal(signal.SIGINT)
    output = process.communicate(timeout=20)[0].decode()
    cluster.held.clear()
    assert process.returncode == 130
    assert re.search(r"^not submitted +2997$", output, re.MULTILINE)
    assert "interrupted; 2997 later lines were not read" in output
    assert f"fencepost command cancel --resource bank --effect pay --bulk {source} {' '.join(reading)}\n" in output
    *found, total = rows_of(tmp_path / "results.csv")[1:]
    assert total[3] == "skipped"
    assert [row[0] for row in found] == [f"i{number}" for number in range(3000)]
    assert [row[3] for row in found] == ["succeeded", "succeeded", "unknown", *["not submitted"] * 2997]


def test_a_row_does_not_repeat_an_earlier_one_that_has_only_its_id(payouts, tmp_path):
    bulk(payouts, write(tmp_path / "in.csv", ["id,payee,cents", "known,a,5"]))
    _, body = bulk(payouts, write(tmp_path / "in.csv", ["id,payee,cents", "known,a,6", "known,a,5"]))
    assert (counts(body), body["repeated"]) == ({"refused": 1, "replayed": 1}, 0)


def test_the_summary_of_a_stopped_pipe_counts_the_rows_of_its_results(payouts, tmp_path):
    text = "id,payee,cents\nshort-1\n" + "".join(f"piped-{number},a,1\n" for number in range(2500))
    words = ("--stop-on-error", "--results", str(tmp_path / "out"), "--endpoints", payouts.endpoints)
    _, body = run_json("submit", "ledger", "credit", "--bulk", "-", *words, input=text)
    assert [row[4] for row in rows_of(tmp_path / "out")[1:]] == ["refused", *["not submitted"] * body["not_submitted"]]


def written(tmp_path, statuses, encoding=""):
    """The results file for rows that end in reverse order."""
    text = "id;a\n" + "".join(f"{number};=1\n" for number in range(len(statuses)))
    with ExitStack() as stack:
        source = Source(io.BufferedReader(io.BytesIO(text.encode())), Fields("id"), Reading(), encoding, stack)
        results = Results(tmp_path / "results.csv", source.layout, stack)
        found = list(results.watch(source.records(Target())))
        for (line, _), status in reversed(list(zip(found, statuses, strict=True))):
            results.add(LineOutcome(line, status.error, Fate.DONE, None, status))
        results.write()
    return tmp_path / "results.csv"


@pytest.mark.parametrize("delimiter", [";", ",", "\t", "|"])
def test_nothing_that_is_added_can_become_a_formula(tmp_path, delimiter):
    texts = [
        f"{before}{sign}SUM(1)"
        for sign in "=+-@\uff1d"
        for before in ("", " ", "\t", "\r\n", '"', "a,", 'a,"', "a;", "a|", "a\t", "a\n")
    ]
    found = rows_of(written(tmp_path, [Status("failed", text, text) for text in texts]), delimiter=delimiter)
    assert len(found) == 1 + len(texts)
    formulas = {cell for row in found for cell in row if cell.startswith(tuple("=+-@\uff1d\t\r"))}
    assert formulas == set()


@pytest.mark.parametrize(
    "cell",
    [
        "JAN-12",
        "1-2",
        "Okt 3",
        "2027-01-04",
        "007",
        "4001234567890123",
        "1e5",
        "1.250",
        "$5",
        "12:30",
        "TRUE",
        "=1+1",
        "'=1",
    ],
)
def test_a_cell_that_a_spreadsheet_would_change_gets_an_apostrophe(cell):
    assert escaped(cell) == f"'{cell}"


@pytest.mark.parametrize("cell", ["P-1", "INV-7", "-12.50", "12,5", "12 Main St", "'tis", "0a4f-11"])
def test_plain_numbers_and_other_text_do_not(cell):
    assert escaped(cell) == cell


def test_an_id_keeps_the_zero_that_an_amount_may_lose():
    assert (escaped("1.10", is_name=True), escaped("1.10")) == ("'1.10", "1.10")


@pytest.mark.slow
@given(st.text("'\"=-@,; \t\r\n01.aE"), st.booleans())
def test_every_cell_reads_back_as_it_was(cell, is_name):
    assert unescaped(escaped(cell, is_name=is_name)) == cell


def test_a_character_that_the_encoding_lacks_is_escaped(tmp_path):
    found = written(tmp_path, [Status("failed", "", "Zoë, Łódź")], "cp1252").read_text("cp1252")
    assert found.endswith(';"Zoë, \\u0141ód\\u017a"\n')


def test_without_a_temporary_directory_the_rows_wait_in_memory(monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", None)
    monkeypatch.setattr(tempfile, "_candidate_tempdir_list", list)
    with ExitStack() as stack:
        assert scratch_database("", stack).execute("PRAGMA temp_store").fetchone() == (2,)


def test_rows_are_sorted_and_a_long_result_is_cut(tmp_path):
    found = rows_of(
        written(tmp_path, [Status("succeeded", "-5"), *[Status("succeeded", "7" * 40_000)] * 20]), delimiter=";"
    )
    assert [row[0] for row in found[1:]] == list(map(str, range(21)))
    assert (found[1][4], found[2][4]) == ("-5", "'" + "7" * CELL_CHARACTERS_MAX + "...")


@pytest.mark.parametrize(
    ("name", "why"),
    [("in.csv", "the input"), ("resume", "the resume file"), ("no/such", "No such"), (".", "directory")],
)
def test_a_results_file_that_cannot_be_used_is_refused_before_anything_is_sent(payouts, tmp_path, name, why):
    source = write(tmp_path / "in.csv", ["id,payee,cents", "never,a,1"])
    files = ("--resume-file", str(tmp_path / "resume"), "--results", str(tmp_path / name))
    result = run("submit", "ledger", "credit", "--bulk", source, "--endpoints", payouts.endpoints, *files)
    assert (result.exit_code, payouts.ids()) == (2, [])
    assert why in result.stderr
    assert (tmp_path / "in.csv").read_text() == "id,payee,cents\nnever,a,1\n"


def test_results_that_cannot_be_written_are_an_error_after_the_summary(payouts, tmp_path):
    source = write(tmp_path / "in.csv", ["id,payee,cents", "full,a,1"])
    result = run(
        "submit", "ledger", "credit", "--bulk", source, "--endpoints", payouts.endpoints, "--results", "/dev/full"
    )
    assert result.exit_code != 0
    assert re.search(r"^done +1$", result.stdout, re.MULTILINE)
    assert "was not written: No space left" in result.stderr


@pytest.mark.parametrize("flags", [(), ("--dry-run",)])
def test_the_error_for_a_missing_field_suggests_options_that_work(payouts, tmp_path, flags):
    source = write(tmp_path / "in.csv", ["id,Payee Name,Date,Amount in Cents", f"m{len(flags)},a,2027-01-04,1"])
    options = ("submit", "ledger", "credit", "--bulk", source, "--endpoints", payouts.endpoints, *flags)
    assert "try --map 'cents=Amount in Cents' --map 'payee=Payee Name'" in run(*options).stderr
    assert run(*options, "--map", "cents=Amount in Cents", "--map", "payee=Payee Name").exit_code == 0


@pytest.mark.parametrize(
    ("name", "column"), [("payee_name", "Payee Name"), ("iban", "IBAN No."), ("amount", "Ammount"), ("currency", "")]
)
def test_the_likeliest_column(name, column):
    assert likeliest(name, ["Name", "Payee Name", "IBAN No.", "Ammount", "Date"]) == column


@pytest.mark.parametrize("lane", ["Who", "payee"])
def test_options_name_a_mapped_column_by_either_name(payouts, tmp_path, lane):
    source = write(tmp_path / "in.csv", ["Ref,Who,cents", "mapped,ada,1"])
    code, _ = bulk(payouts, source, "--id-field", "Ref", "--map", "id=Ref", "--map", "payee=Who", "--lane-field", lane)
    found = payouts.get("mapped")
    assert (code, found["lane"], found["payload"]) == (0, "ada", '{"cents":"1","id":"mapped","payee":"ada"}')


@pytest.mark.parametrize(
    ("options", "why"),
    [
        (("--map", "payee=who"), "did you mean 'Who'"),
        (("--map", "cents=Who"), "two fields the name 'cents'"),
        (("--map", "payee"), "not FIELD=COLUMN"),
        (("--map", "payee=Who", "--map", "payee=cents"), "two columns"),
        (("--encoding", "base64"), "not a known encoding"),
    ],
)
def test_a_wrong_option_uses_up_no_id(payouts, tmp_path, options, why):
    source = write(tmp_path / "in.csv", ["id,Who,cents", "unused,ada,1"])
    result = run("submit", "ledger", "credit", "--bulk", source, "--endpoints", payouts.endpoints, *options)
    assert (result.exit_code, payouts.ids()) == (2, [])
    assert why in result.stderr
