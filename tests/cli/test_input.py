"""Input to ``submit``: file formats, encodings, pipes and non-ASCII names."""

import gzip
import io
import json
import tracemalloc
import zlib

import pytest

from fencepost.base.errors import CommandInvalid
from fencepost.cli.app import UsageProblem
from fencepost.cli.bulk import json_records
from fencepost.cli.bulk.fields import Fields
from fencepost.cli.bulk.formats import HEADER_CHARACTERS_MAX
from fencepost.cli.bulk.paths import find
from fencepost.cli.input_files import RECORD_CHARACTERS_MAX, read_payload, stdin_has_input
from fencepost.cli.output import Renderer
from fencepost.cli.payload import parse_time

from ..processes import run_process
from . import reading
from .reading import records
from .running import PROGRAM, environment, run, run_json

ROWS = [{"id": "01", "note": 'Zoë, "]"\r\n'}, {"id": "02", "note": "x" * 70_000}]
LINES = [json.dumps(row, ensure_ascii=False) for row in ROWS]
CSV = 'id{0}note\r\n01{0}"Zoë, ""]""\r\n"\r\n\r\n02{0}' + ROWS[1]["note"]
FORMATS = {
    "lines": "\n".join(LINES),
    "cr": "\r".join(LINES),
    "array": json.dumps(ROWS),
    "indented array": json.dumps(ROWS, indent=2),
    "pages": "".join(f"[{line}]" for line in LINES),
    "indented objects": "\n".join(json.dumps(row, indent=2) for row in ROWS),
    "csv": CSV.format(","),
    "padded csv": CSV.format(", "),
    "excel": "sep=;\n" + CSV.format(";"),
    "tsv": CSV.format("\t"),
}


def read(tmp_path, data, id_field="id"):
    (tmp_path / "input").write_bytes(data)
    found = reading.read(data, fields=Fields(id_field))
    return [*found.rows, *found.doubts.values()]


@pytest.mark.parametrize("name", FORMATS)
def test_every_input_format_is_read_in_every_encoding(tmp_path, name):
    for encoding in ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-32"):
        data = FORMATS[name].encode(encoding)
        assert read(tmp_path, data) == read(tmp_path, gzip.compress(data)) == ROWS
        assert read_payload(f"@{tmp_path}/input") == FORMATS[name]


class Trickle(io.RawIOBase):
    """A pipe that delivers a few bytes at a time and stays open."""

    def __init__(self, data, size):
        self.data, self.size = io.BytesIO(data), size

    def readable(self):
        return True

    def readinto(self, buffer):
        count = self.data.readinto(memoryview(buffer)[: self.size])
        assert count, "the reader waits for more input"
        return count


def gzipped_so_far(data):
    packer = zlib.compressobj(wbits=31)
    return packer.compress(data) + packer.flush(zlib.Z_SYNC_FLUSH)


@pytest.mark.parametrize(
    "text",
    [
        '{"id": "1"}\r\n{"id": "2"}\r\n',
        '{\n  "id": "1"\n}\n{\n  "id": "2"\n}',
        '[{"id": "1"},{"id": "2"}',
        '[\n  {\n    "id": "1"\n  },\n  {\n    "id": "2"\n  }',
        "id\r\n1\r\n2\r\n",
    ],
)
def test_a_record_is_read_as_soon_as_it_is_complete(text):
    plain = text.encode()
    for data, size in ((plain, 1), (plain, 999), (text.encode("utf-16"), 5), (gzipped_so_far(plain), 999)):
        found = records(io.BufferedReader(Trickle(data, size)), "id")
        values = [next(found)[1] for _ in range(2)]
        assert [json.loads(each) if isinstance(each, str) else each for each in values] == [{"id": "1"}, {"id": "2"}]


def test_a_malformed_element_in_an_open_pipe_is_reported_at_once():
    ((_, problem),) = records(io.BufferedReader(Trickle(b'{\n  "id": oops\n}\n', 4)), "id")
    assert "not JSON" in problem.message


@pytest.mark.parametrize(
    ("text", "row"),
    [
        ("ID,Account,Note\n1,a,x\nID,Account,Note\n", {"id": "1", "account": "a", "Note": "x"}),
        ("ID,Language\n1,id\n", {"id": "1", "Language": "id"}),
        ('ID,Note\n1,"a\nid,b\nc"\n', {"id": "1", "Note": "a\nid,b\nc"}),
        ("ID,id,Account\n1,2,a\n", {"ID": "1", "id": "2", "Account": "a"}),
    ],
)
def test_a_header_in_another_letter_case_is_read_as_the_options_spell_it(text, row):
    assert reading.read(text, fields=Fields("id", lane="account")).rows == [row]


@pytest.mark.parametrize(
    "text",
    [
        'id,"Payee\r\n Name"\r\n1,a\r\n',
        "id,Payee Name,\n1,a\n",
        "id;Payee Name\n1;a;\n",
        ",id,,payee name,,\n,1,,a,,\n",
        '[Draft] "Payouts"\n"May,\nJune";\n\nid;Payee Name\n1;a\n',
    ],
)
def test_a_header_is_a_whole_record_whose_empty_columns_do_not_count(text):
    assert reading.read(text, {"Payee Name": "text"}).rows == [{"id": "1", "Payee Name": "a"}]


def test_rows_that_all_have_a_comma_in_their_amount_are_refused():
    found = reading.read("id,amount,note\n1,1,250.00,\n2,2,400.00,\n")
    assert found.rows == ["the CSV row has 4 fields and the header 3"] * 2


def test_a_row_with_a_separator_in_a_value_is_refused_although_its_last_cell_is_empty():
    assert (
        reading.read("id,cents,note,\n1,5,a\n2,6,b\n3,1,250,\n").rows[2] == "the CSV row has 4 fields and the header 3"
    )


@pytest.mark.parametrize("element", ['{"a": "}\\"]\\\\", "b": [%s0]}', '{"a": "%s"}'])
def test_a_large_element_in_a_pipe_is_parsed_only_a_few_times(element, monkeypatch):
    text, parsed, decode = element % ("{}, " * 20_000), [], json_records._SCANNER.raw_decode
    monkeypatch.setattr(json_records._SCANNER, "raw_decode", lambda *each: parsed.append(len(each[0])) or decode(*each))
    assert next(records(io.BufferedReader(Trickle(f"[{text}".encode(), 7))))[1] == text
    assert sum(parsed) < 4 * len(text)


@pytest.mark.parametrize("labels", ["ID,Remark\n", "Id,Remark\n\n", "ID,Remark\nNummer,Text\n", "Export,ID,7\n"])
def test_labels_above_the_header_are_neither_the_header_nor_commands(labels):
    found = reading.read(f"{labels}id,note\na,b\n")
    assert (len(found.skipped), found.rows) == (len(labels.split()), [{"id": "a", "note": "b"}])


def test_json_lines_that_hold_arrays_are_read_line_by_line(tmp_path):
    assert read(tmp_path, b'[{"id": 1}]\n[{"id": 2}]', "0.id") == [[{"id": 1}], [{"id": 2}]]


@pytest.mark.parametrize(
    ("data", "good", "message"),
    [
        (b"key,note\n1,a\n2,b\n", 0, "CSV with a column 'id'"),
        (b"id,a,a\n1,2,3\n", 0, '"a" twice'),
        (b"id,a\n1,2\n2,3,50\n", 1, "3 fields and the header 2"),
        (b'id,a\n1,"open\n2,3\n', 0, "invalid CSV"),
        (b"\xd0\xcf\x11\xe0\n\n1\n2", 0, "save it as .xlsx"),
        pytest.param(b"id," + b"a" * HEADER_CHARACTERS_MAX, 0, "header is longer than the limit", id="wide"),
        (b'[{"id": 1},', 1, "truncated"),
        (b'[{"id": 1}, {id: 2}, {"id": 3}]', 1, "the rest was not read"),
        (gzip.compress(b'{"id": 1}\n', mtime=0)[:-4], 1, "cannot be read completely"),
    ],
)
def test_a_problem_with_the_file_is_reported_once(tmp_path, data, good, message):
    *rows, problem = read(tmp_path, data)
    assert list(map(type, rows)) == [dict] * good
    assert message in problem


@pytest.mark.endure
def test_a_huge_line_is_refused_in_bounded_memory(tmp_path):
    block = gzip.compress(b"x" * RECORD_CHARACTERS_MAX, 1)
    tracemalloc.start()
    try:
        problem, following = read(tmp_path, block * 10 + gzip.compress(b'\n{"id": 1}'))
        with pytest.raises(CommandInvalid, match="longer than the limit"):
            read_payload(f"@{tmp_path}/input")
        assert tracemalloc.get_traced_memory()[1] < 7 * RECORD_CHARACTERS_MAX
    finally:
        tracemalloc.stop()
    assert "longer than the limit" in problem
    assert following == {"id": 1}


@pytest.mark.parametrize(("name", "hint"), [("lines", "JSON lines: add --bulk"), ("csv", "CSV: add --bulk")])
def test_a_bulk_file_given_as_one_payload_gets_a_hint(cluster, name, hint):
    assert hint in run("submit", "ledger", "credit", "-", "--endpoints", cluster.endpoints, input=FORMATS[name]).stderr


def test_a_dotted_path_also_finds_keys_that_contain_dots():
    assert find({"a": {}, "a.b": [{"c.d": 1}]}, "a.b.0.c.d") == 1
    assert find({"a.b": 1, "a": {"b": 2}}, "a.b") == 2


@pytest.mark.parametrize("name", ["佐藤\u3000花子", "می\u200cروم", "🧑\u200d🚀", "10\xa0kg"])
def test_non_ascii_names_are_accepted_and_printed(cluster, name):
    result = run("submit", "ledger", "credit", "--id", name, "--lane", name, "--endpoints", cluster.endpoints)
    assert (result.exit_code, result.stdout.count(name)) == (0, 2)


def test_output_in_an_ascii_locale_is_escaped(monkeypatch):
    monkeypatch.setattr("sys.stdout", stdout := io.TextIOWrapper(io.BytesIO(), "ascii"))
    Renderer(format="jsonl").stream("Row", {"name": "Zoë😀"})
    assert json.loads(stdout.buffer.getvalue())["name"] == "Zoë😀"


def test_a_piped_payload_is_left_unread_with_a_warning(cluster):
    command = [
        "sh",
        "-c",
        '"$@" && cat',
        "sh",
        *PROGRAM,
        "submit",
        "ledger",
        "credit",
        "--endpoints",
        cluster.endpoints,
    ]
    done = run_process(command, input=b'{"cents": 5}', env=environment(), text=False)
    assert b"standard input is ignored" in done.stderr
    assert done.stdout.endswith(b'{"cents": 5}')


def test_empty_stdin_causes_no_warning_about_an_unread_payload(monkeypatch):
    with open("/dev/null") as empty:
        monkeypatch.setattr("sys.stdin", empty)
        assert not stdin_has_input()


def test_a_resume_file_that_cannot_grow_does_not_stop_the_run(cluster, tmp_path):
    lines = "".join(f'{{"id": {number}}}\n' for number in range(50))
    words = [
        "submit",
        "ledger",
        "credit",
        "--bulk",
        "-",
        "--resume-file",
        f"{tmp_path}/r",
        "--endpoints",
        cluster.endpoints,
    ]
    command = ["sh", "-c", 'ulimit -f 1; exec "$@"', "sh", *PROGRAM, *words]
    settings = environment(PYTHONDONTWRITEBYTECODE="1")
    done = run_process(command, input=lines, env=settings)
    assert (done.stderr.count("--resume-file"), len(cluster.ids())) == (1, 50)
    code, again = run_json(*words, input=lines)
    assert code == 0
    assert 0 < again["resumed"] < 50


def test_closed_stdin_is_a_usage_error(monkeypatch):
    monkeypatch.setattr("sys.stdin", None)
    with pytest.raises(UsageProblem, match="standard input is closed"):
        read_payload("-")


@pytest.mark.parametrize("year", [1960, 9999])
def test_a_time_out_of_range_is_named(year):
    with pytest.raises(CommandInvalid, match=f"{year}.* before 1970 or too far"):
        parse_time(f"{year}-01-01T00:00Z", 0)
