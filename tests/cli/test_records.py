"""``fencepost record`` and ``fencepost cursor``, on embedded nodes with real files and ports."""

import asyncio
import base64
import fcntl
import gzip
import json
import os
import pty
import shlex
import shutil
import signal
from dataclasses import dataclass
from datetime import UTC, datetime

import pytest

from fencepost import Log, TlsSettings
from fencepost.api.records import APPEND_BYTES_MAX, PAGE_RECORDS, AppendRecords
from fencepost.base.errors import OutcomeUnknown
from fencepost.base.values import UNPRINTABLE
from fencepost.cli.commands.records.lines import BATCH_LINES_MAX
from fencepost.cli.commands.records.manage import CURSORS_NAMED_MAX
from fencepost.cli.input_files import RECORD_CHARACTERS_MAX

from ..transport.certificates import Pki
from .log_shell import shell_of, suggestion
from .main_helpers import examples_of
from .running import error_of, run

pytestmark = pytest.mark.slow

NASTY = "a\x1b[2J\x9b31m\u202e\tb\r\nc\\n\x7f"


@dataclass
class Payment:
    cents: int
    at: datetime


@pytest.fixture
async def sh(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    async with shell_of(tmp_path) as shell:
        yield shell


def lose_answers(monkeypatch, after: int) -> None:
    """After so many requests, the node appends, but its answers do not arrive."""
    answer, seen = Log._answer_client, []

    async def losing(self, request):
        reply = await answer(self, request)
        seen.append(request)
        if isinstance(request, AppendRecords) and len(seen) > after:
            raise OutcomeUnknown("the answer was lost")
        return reply

    monkeypatch.setattr(Log, "_answer_client", losing)


# -- append -----------------------------------------------------------------------------------------


async def test_arguments_files_and_stdin_are_appended_together_and_exactly(sh, tmp_path):
    binary = gzip.compress(bytes(range(256)))
    (tmp_path / "file").write_bytes(binary)
    for _ in range(2):
        assert (await sh("record append a '' @file - --id one", "\udcff", input=b"\xef\xbb\xbfx\r\n")).stdout == "5\n"
    assert await sh.data() == [b"a", b"", binary, b"\xef\xbb\xbfx\r\n", b"\xff"]
    assert "OPERATION_ID_REUSED" in (await sh("record append b --id one", exits=6)).stderr
    assert base64.b64decode((await sh("record read 3 --limit 1 --format base64 --raw")).stdout) == binary
    assert (await sh("record read 3 --limit 1 --raw")).stdout_bytes == binary + b"\n"
    body = await sh.json("record append --format base64 AP8= --id two")
    assert body == {"apiVersion": "fencepost/v1", "kind": "Append", "id": "two", "offset": 6, "records": 1}
    assert (await sh.data())[-1] == b"\x00\xff"


async def test_the_remedy_for_a_conflict_works_with_the_same_id(sh):
    await sh("record append a b --expected 0")
    assert "last offset is 2" in (await sh("record append c --expected 1 --id c", exits=6)).stderr
    assert (await sh("record read 2 --raw")).stdout == "b\n"
    assert (await sh("record append c --expected 2 --id c")).stdout == "3\n"


async def test_an_append_to_several_streams_meets_every_expectation_or_appends_nothing(sh):
    await sh("record append 1 2 --stream a=1 --expected 0")
    line = "record append --id both --stream a=1 --expected {} 3 --stream a=1 4 --stream any --expected {} x"
    assert "stream 'a=1' is 2, and not 0" in (await sh(line.format(0, 0), exits=6)).stderr
    assert "stream 'any' is 0, and not 2" in (await sh(line.format("any", 2), exits=6)).stderr
    for _ in range(2):
        assert (await sh(line.format(2, 0))).stdout == "5\n"
    await sh("record append y --stream any")
    places = [(record.stream, record.version) for record in await sh.log.read(3)]
    assert places == [("a=1", 3), ("a=1", 4), ("any", 1), ("any", 2)]


async def test_bad_input_appends_nothing(sh, tmp_path):
    (tmp_path / "large").write_bytes(b"x" * (APPEND_BYTES_MAX + 1))
    (tmp_path / "endless").write_bytes(b"x" * (2 * RECORD_CHARACTERS_MAX))
    for line, says in {
        "": "no record was given",
        "a --id ''": "--id is empty",
        "- -": "only once",
        "a @missing": "cannot read missing",
        "a @large": "add --lines",
        "--lines @large": "line 1: its record is larger",
        "--lines @endless": "line 1: it is longer",
        "--lines a": "reads one file",
        "--lines --stream a --stream b": "--stream is given 2 times",
        "a b c --stream a --stream b": "--stream is given 2 times",
        "a b --stream a --stream b --expected 0": "is 1, and must be 2",
        "a --expected 0 --expected 1": "is 2, and must be 1",
        "a --stream a --expected new": "--expected",
        "a --stream ''": "stream is empty",
        "--lines --stream ''": "stream is empty",
        "a --stream 'a\x1b'": "cannot be printed",
        f"--lines --id {'x' * 250}": "the limit is 236 bytes",
        "--format base64 a!": "does not fit --format base64",
        "--format msgpack 1 {": "not JSON",
        "--format msgpack [0.12345678901234567890123]": "a float cannot hold",
        f"--format msgpack {2**64}": "does not fit --format msgpack",
    }.items():
        assert says in (await sh(f"record append {line}", exits=2)).stderr
    assert await sh.data() == []


async def test_the_command_printed_after_an_unknown_outcome_appends_nothing_twice(sh, monkeypatch):
    with monkeypatch.context() as patch:
        lose_answers(patch, after=0)
        await sh.cluster.restart()
        await sh.log.info()
        failed = await sh("record append --timeout 2s -- -a", exits=5)
    await sh.cluster.restart()
    assert (await sh(suggestion(failed.stderr))).stdout == "1\n"
    assert await sh.data() == [b"-a"]


async def test_a_typed_log_takes_and_shows_json(tmp_path):
    async with shell_of(tmp_path, record_type=Payment) as sh:
        text = '{"cents": 5, "at": "2027-01-31T08:00:00Z"}'
        assert "give JSON with --format msgpack" in (await sh("record append", text, exits=2)).stderr
        await sh("record append --format msgpack", text)
        await sh.log.append(payment := Payment(5, datetime(2027, 1, 31, 8, tzinfo=UTC)))
        assert await sh.data() == [payment] * 2
        items = (await sh.json("record read --format msgpack"))["items"]
        assert [(each["format"], each["data"]) for each in items] == [("msgpack", json.loads(text))] * 2
        assert (await sh("record read 2 --format msgpack --raw")).stdout == text + "\n"
        assert (await sh("record read")).stderr.count("add --format msgpack") == 1

        lines = [text] * 6 + [" ", '{"cents": "five"}', text]
        failed = await sh("record append --lines --format msgpack", input="\n".join(lines).encode(), exits=2)
        assert "through line 6, at offset 8, and this run appended nothing after it: line 8: " in failed.stderr
        lines[7] = text
        assert (await sh(suggestion(failed.stderr), input="\n".join(lines).encode())).stdout == "10\n"


# -- append --lines ---------------------------------------------------------------------------------


async def test_lines_are_read_as_people_expect(sh):
    text = "\ufeffone\r\n\r\n\n twö\t\nthree"
    for_mac = text.replace("\n", "\r").encode()
    for data in (text.encode(), text.encode("utf-16-le"), gzip.compress(text.encode() + b"\n"), for_mac):
        assert (await sh("record append --lines --id a", input=data)).stdout == "3\n"
    assert (await sh("record append --lines", input=b"")).stdout == ""
    await sh("record append --lines -", input=b"caf\xe9\n")
    assert await sh.data() == [b"one", " twö\t".encode(), b"three", b"caf\xe9"]


async def test_many_and_large_lines_keep_their_order(sh, tmp_path):
    lines = [b"%d" % n for n in range(2 * BATCH_LINES_MAX + 1)] + [bytes([n]) * APPEND_BYTES_MAX for n in b"ab"]
    (tmp_path / "file").write_bytes(b"\n".join(lines))
    await sh("record append --lines @file --id", "i" * 236)
    assert await sh.data() == lines
    assert (await sh("record read --raw")).stdout_bytes.splitlines() == lines
    assert [each["offset"] for each in (await sh.json("record read"))["items"]] == list(range(1, len(lines) + 1))


async def test_a_repeat_appends_only_new_lines_and_another_input_nothing(sh):
    await sh("record append --lines --id run", input=b"a\nb\n")
    await sh.log.append(b"other")
    body = json.loads((await sh("record append --lines --id run -o json", input=b"a\nb\nc\n")).stdout)
    assert (body["offset"], body["records"], body["replayed"]) == (4, 3, 2)
    failed = await sh("record append --lines --id run", input=b"a\nX\nc\nd\n", exits=6)
    assert "line 2 differs from record 2" in failed.stderr
    assert "append the rest, from line 2, with a new --id" in failed.stderr
    assert await sh.data() == [b"a", b"b", b"other", b"c"]


async def test_lines_go_to_a_stream_with_the_longest_name_and_are_repeated_only_there(sh):
    name, lines = "s" * 256, b"\n".join([b"x" * 900] * (2 * BATCH_LINES_MAX))
    for _ in range(2):
        await sh("record append --lines --id run --stream", name, input=lines)
    assert await sh.log.version(name) == 2 * BATCH_LINES_MAX
    assert "REUSED" in (await sh("record append --lines --id run --stream other", input=lines, exits=6)).stderr


@pytest.mark.parametrize("stream", [None, "s"])
async def test_lines_with_an_expectation_stop_at_another_writer_and_the_remedy_goes_on(sh, stream):
    command = "record append --lines" + (f" --stream {stream}" if stream else "")
    await sh.log.append(b"first", stream=stream)
    # The second line would expect the version that the stream has.
    assert "committed no line" in (await sh(f"{command} --expected 0", input=b"a\nb\n", exits=6)).stderr
    for lines in (b"a\n", b"a\nb\n", b"a\nb\n"):
        await sh(f"{command} --id run --expected 1", input=lines)
    await sh.log.append(b"other", stream=stream)
    failed = await sh(f"{command} --id run --expected 1 -o json", input=(lines := b"a\nb\nc\nd\n"), exits=6)
    assert "through line 2, at offset 3, and this run appended nothing after it: line 3" in error_of(failed)["message"]
    await sh(f"{command} {error_of(failed)['next'].rpartition(' with ')[2]}", input=lines)
    assert await sh.data() == [b"first", b"a", b"b", b"other", b"c", b"d"]


async def test_a_line_with_an_expectation_is_no_conflict_with_itself_after_a_lost_answer(sh, monkeypatch):
    with monkeypatch.context() as patch:
        lose_answers(patch, after=1)
        await sh.cluster.restart()
        await sh.log.info()
        failed = await sh("record append --lines --stream s --expected 0 --timeout 2s", input=b"a\nb\nc\n", exits=5)
    await sh.cluster.restart()
    await sh(suggestion(failed.stderr), input=b"a\nb\nc\n")
    assert await sh.data() == [b"a", b"b", b"c"]


async def test_lines_after_an_unknown_outcome_are_not_sent(sh, tmp_path, monkeypatch):
    lines = [b"%d" % n for n in range(3 * BATCH_LINES_MAX)]
    (tmp_path / "file").write_bytes(b"\n".join(lines))
    with monkeypatch.context() as patch:
        lose_answers(patch, after=1)
        await sh.cluster.restart()
        await sh.log.info()
        error = error_of(await sh("record append --lines @file --timeout 2s -o json", exits=5))
    sent = len(await sh.data())
    assert f"through line 1000, at offset 1000, and the outcome of lines 1001 to {sent} is unknown" in error["message"]
    assert sent < len(lines)
    await sh.cluster.restart()
    await sh(suggestion(error["next"]))
    assert await sh.data() == lines


async def test_a_pipe_is_appended_and_followed_through_a_failover_until_interrupted(tmp_path):
    async with (
        shell_of(tmp_path, 3) as sh,
        sh.process("record append --lines") as writer,
        sh.process("record follow --cursor c --raw") as reader,
    ):
        writer.stdin.write(b"one\ntw")
        assert await reader.stdout.readline() == b"one\n"
        await sh.cluster.stop(await sh.cluster.leader(), hand_over=False)
        writer.stdin.write(b"o\nunfinished")
        assert await reader.stdout.readline() == b"two\n", await reader.stderr.read()
        await sh.cursor_reaches("c", 2)
        for process in (writer, reader):
            process.send_signal(signal.SIGINT)
            assert await process.wait() == 130
        assert await reader.stderr.read() == b""
        said = (await writer.stderr.read()).decode()
        assert "interrupted: the input is committed through line 2, at offset 2" in said
        await sh(suggestion(said), input=b"one\ntwo\nthree\n")
        assert await sh.data() == [b"one", b"two", b"three"]


# -- read and follow --------------------------------------------------------------------------------


async def test_ranges(sh):
    assert (await sh.json("record read"))["items"] == []
    assert (await sh("record read -o tsv")).stdout == "offset\ttime\tformat\tdata\tkey\tstream\tversion\n"
    await sh("record append 1 2 3 4 5")
    await sh.log.truncate(before=2)
    ranges = {"": "2345", "3": "345", "3 --limit 2": "34", "9": "", "--last 2": "45", "--last 9": "2345"}
    for words, found in (ranges | {"--last 0": "", "--last 3 --limit 1": "3", "--consistency stale": "2345"}).items():
        assert (await sh(f"record read --raw {words}")).stdout.split() == list(found)
    assert "the first offset that is left is 2" in (await sh("record read 1", exits=7)).stderr
    await sh("record read 2 --last 1", exits=2)
    await sh("record follow 2 --cursor c", exits=2)
    async with sh.process("record follow --last 1 -o json") as process:
        assert json.loads(await process.stdout.readline())["data"] == "5"


async def test_ranges_of_a_stream_backwards_and_by_time(sh):
    await sh("record append 1 2 3 --stream s")
    await sh("record append x")
    await sh("record append 4 5 --stream s")
    await sh("record append y --stream other")
    await sh.log.truncate(before=2)
    then = (await sh.log.read(4))[0].time.isoformat()
    for words, found in {
        "--stream s": "2345",
        "--stream s 3 --end 4": "34",
        "--stream s 3 --backwards": "543",
        "--stream s --end 4 --backwards --limit 2": "43",
        "--stream s --last 2": "45",
        "--stream s --last 9": "2345",
        "--stream s --last 0 --backwards": "",
        "--stream s --last 2 --end 4": "34",
        "--stream s --last 3 --backwards": "543",
        f"--stream s --since {then}": "45",
        "--stream new --last 1": "",
        "3 --end 5": "3x4",
        "--last 2 --end 4": "3x",
        f"--since {then} --backwards": "y54x",
        "--since 2h --limit 1": "2",
        "--since +2h": "",
    }.items():
        assert (await sh(f"record read --raw {words}")).stdout.split() == list(found), words
    assert "the first version that is left is 2" in (await sh("record read 1 --stream s", exits=7)).stderr
    for wrong in ("read --since soon", "read 5 --end 2 --backwards", "read --stream ''", "info --stream ''"):
        await sh(f"record {wrong}", exits=2)
    for name, shown in {"s": [5, 2, 4], "new": [0, 1, 0]}.items():
        info = await sh.json(f"record info --stream {name}")
        assert [info[key] for key in ("version", "first", "records")] == shown
    async with sh.process("record follow --stream s --last 1 --raw") as process:
        assert await process.stdout.readline() == b"5\n"
        await sh("record append --stream other z --stream s 6")
        assert await process.stdout.readline() == b"6\n"


async def test_a_streams_name_stays_text(sh):
    for name in ("007", "true", "null", "[bold]a[/] {b} \\n ö"):
        await sh("record append a --stream", name)
        option = f"--stream {shlex.quote(name)}"
        (item,) = (await sh.json(f"record read {option}"))["items"]
        assert (item["stream"], item["version"], item["key"]) == (name, 1, (await sh.log.read(stream=name))[0].key)
        assert (await sh.json(f"record info {option}"))["stream"] == name
        assert f"{item['key']:<24}  {name:<12}  1 " in (await sh(f"record read {option}")).stdout


async def test_no_record_acts_on_a_terminal_or_breaks_a_line_and_json_loses_nothing(sh):
    await sh.log.append(NASTY.encode(), b"\xff\x1b")
    for output, lines in {"table": 3, "tsv": 3, "jsonl": 2, "json": 4}.items():
        shown = (await sh("record read -o", output)).stdout_bytes.decode().split("\n")[:-1]
        assert len(shown) == lines
        assert [line.count("\t") for line in shown] == [6 * (output == "tsv")] * lines
        assert output == "tsv" or not UNPRINTABLE.search("".join(shown))
    first, second = (await sh.json("record read"))["items"]
    record = (await sh.log.read())[0]
    place = {"offset": 1, "time_ns": record.time_ns, "key": record.key, "stream": None, "version": None}
    assert first == place | {"format": "text", "data": NASTY}
    assert (second["format"], base64.b64decode(second["data"])) == ("base64", b"\xff\x1b")
    assert [each["format"] for each in (await sh.json("record read --format msgpack"))["items"]] == ["base64"] * 2
    assert "record 1 is not msgpack" in (await sh("record read --format msgpack --raw", exits=2)).stderr

    ours, theirs = pty.openpty()
    with open(ours, "rb", 0) as terminal, open(theirs, "wb"):
        async with sh.process("record read --limit 1 --raw", stdout=theirs) as process:
            assert await process.wait() == 0
        assert terminal.readline() == rb"a\x1b[2J\x9b31m\u202e\tb\r\nc\n\x7f" + b"\r\n"
        async with sh.process("record read --limit 1 -o tsv", stdout=theirs) as process:
            assert await process.wait() == 0
        assert terminal.readline().startswith(b"offset")
        assert terminal.readline().split(b"\t")[3] == rb"a\x1b[2J\x9b31m\u202e\tb\r\nc\\n\x7f"
    # A program that reads TSV undoes only the four escapes that the format has.
    assert "\ta\x1b[2J\x9b31m\u202e\\tb\\r\\nc\\\\n\x7f\t" in (await sh("record read -o tsv")).stdout


@pytest.mark.parametrize("option", ["--raw", "-o jsonl"])
async def test_the_cursor_is_not_saved_if_the_pipe_closes_during_a_write(sh, option):
    ours, theirs = os.pipe()
    await sh.log.append(*[b"x" * (2 * fcntl.fcntl(ours, fcntl.F_GETPIPE_SZ) // PAGE_RECORDS)] * PAGE_RECORDS)
    async with sh.process(f"record follow --cursor c {option}", stdout=theirs) as process:
        os.close(theirs)
        assert await asyncio.to_thread(os.read, ours, 1)
        os.close(ours)
        assert (await process.wait(), await process.stderr.read()) == (0, b"")
    assert (await sh.log.info()).cursors == {}


# -- truncate and cursors ---------------------------------------------------------------------------


async def test_a_truncation_names_the_cursors_that_lose_records_and_the_remedy_lets_them_go_on(sh):
    await sh("record append 1 2 3 4")
    await sh("cursor set slow 1")
    await sh("cursor set quick 3")
    assert "give --before 5" in (await sh("record truncate --before 6 --yes", exits=2)).stderr
    assert (await sh.json("record truncate --before 4 --dry-run"))["unread"] == {"slow": 2}
    refused = await sh("record truncate --before 4", exits=2)
    assert "would lose unread records: slow (2)\n" in refused.stderr
    assert len(await sh.data()) == 4
    assert "deleted the 3 records 1 to 3" in (await sh(suggestion(refused.stderr))).stdout
    assert "nothing to delete" in (await sh("record truncate --before 2")).stdout
    info = await sh.json("record info")
    assert [info[key] for key in ("first", "last", "records", "size_bytes", "cursor_count")] == [4, 4, 1, 1, 2]
    assert (await sh("cursor list -o tsv")).stdout.splitlines()[1:] == ["quick\t3\t1\t0\tfalse", "slow\t1\t3\t2\tfalse"]

    stuck = await sh("record follow --cursor slow", exits=7)
    assert "it was at 1" in (await sh(suggestion(stuck.stderr))).stdout
    async with sh.process("record follow --cursor slow --raw") as process:
        assert await process.stdout.readline() == b"4\n"


async def test_the_remedy_for_a_streams_truncated_records_gives_an_offset(sh):
    await sh("record append x x x")
    await sh("record append 1 2 --stream s")
    await sh("cursor set c 0")
    await sh.log.truncate(before=5)
    await sh(suggestion((await sh("record follow --stream s --cursor c", exits=7)).stderr))
    async with sh.process("record follow --stream s --cursor c --raw") as process:
        assert await process.stdout.readline() == b"2\n"
        await sh.cursor_reaches("c", 5)
    await sh("cursor set c 4")
    async with sh.cluster.client() as client:
        assert (await client.status()).log.cursors["c"].stream == "s"


async def test_a_cursor_that_a_status_leaves_out_is_checked_and_keeps_its_stream(sh, monkeypatch):
    monkeypatch.setattr("fencepost.embedded.log.reporting.CURSORS_SHOWN", 1)
    await sh("record append x x")
    await sh("record append 1 --stream s")
    await sh("cursor set behind 0")
    async with sh.cluster.client() as client:
        await client.call("cursor.save", {"name": "c", "offset": 3, "stream": "s"})
        assert "cursor c" in (await sh("check health c")).stdout
        await sh("cursor set c 2")
        await sh("cursor delete behind")
        assert (await client.status()).log.cursors["c"].stream == "s"


async def test_a_full_log_refuses_appends_until_there_is_room(sh, monkeypatch):
    await sh("record append a b")
    with monkeypatch.context() as patch:
        disk = shutil.disk_usage(".")._replace(free=16 << 20)
        patch.setattr(shutil, "disk_usage", lambda path: disk)
        await sh.cluster.restart()
        failed = await sh("record append c --id c", exits=6)
        assert "record truncate" in (await sh(suggestion(failed.stderr))).stdout
        assert "LOG_FULL" in (await sh("record append --lines", input=b"c", exits=6)).stderr
        await sh("cursor set c 1")
    await sh("record truncate --before 2 --yes")
    await sh("record append c --id c")
    assert await sh.data() == [b"b", b"c"]


async def test_a_warning_names_only_some_of_many_cursors(sh):
    await sh.log.append(b"a")
    await asyncio.gather(*(sh.log.save_cursor(f"c{n}", 0) for n in range(CURSORS_NAMED_MAX + 2)))
    assert "(1) and 2 more" in (await sh("record truncate --before 2 --dry-run")).stderr


async def test_a_cursor_moves_back_but_not_beyond_the_end(sh):
    await sh("record append a b")
    await sh("cursor set billing 2")
    assert (await sh.json("cursor set billing 0"))["previous"] == 2
    assert "ends at offset 2" in (await sh("cursor set billing 3", exits=2)).stderr
    assert (await sh.log.info()).cursors == {"billing": 0}
    assert "did you mean 'billing'" in (await sh("cursor delete biling", exits=7)).stderr
    await sh("cursor delete billing")
    assert (await sh.json("cursor list"))["items"] == []


async def test_after_a_restore_a_follower_stops_until_its_cursor_is_confirmed(sh, tmp_path):
    await sh("record append kept")
    async with sh.process("record follow --cursor c --raw") as process:
        await sh.cursor_reaches("c", 1)
        await sh("snapshot save backup")
        await sh("record append lost")
        await sh.cursor_reaches("c", 2)
        await sh.cluster.stop("n1")
        shutil.rmtree(tmp_path / "n1")
        for file in tmp_path.glob("n1.state*"):
            shutil.rmtree(file) if file.is_dir() else file.unlink()
        await sh("snapshot restore backup n1")
        await sh.cluster.start()
        await sh.log.append(b"new")
        assert await process.wait() == 6
        assert b"LOG_REWOUND" in await process.stderr.read()
    await sh("cursor set fresh 0")
    for line in ("cursor set c 1", "cursor set c 2", "record follow --cursor c --stream s", "record follow --cursor c"):
        stuck = await sh(line, exits=6)
        assert ("LOG_REWOUND" in stuck.stderr, stuck.stdout) == (True, "")
    assert [each["restored"] for each in (await sh.json("cursor list"))["items"]] == [True, False]
    assert (await sh.json("record info"))["restored_cursors"] == ["c"]
    assert "restored cursors  1" in (await sh("record info")).stdout
    assert "cursor confirm" in (await sh(suggestion((await sh("cursor list")).stdout))).stdout
    await sh("cursor confirm missing", exits=7)
    for _ in range(2):
        assert (await sh(suggestion(stuck.stderr))).stdout == "cursor c is confirmed at offset 1\n"
    assert "restored" not in (await sh("record info")).stdout
    async with sh.process("record follow --cursor c --raw") as process:
        assert await process.stdout.readline() == b"new\n"


# -- roles, help and the other commands -------------------------------------------------------------


async def test_each_command_needs_its_role(tmp_path):
    pki = Pki(tmp_path / "tls")
    async with shell_of(tmp_path, tls=TlsSettings(**pki.issue("n1")._asdict())) as sh:
        flags = {}
        for role in ("read", "submit", "operate"):
            files = pki.issue(role, role)
            flags[role] = f"--ca {files.ca} --cert {files.cert} --key {files.key}"
        for line, allowed in {
            "record append a": {"submit"},
            "record append --lines --id lines": {"submit"},
            "record read --last 1": {"read", "operate"},
            "record info": {"read", "operate"},
            "cursor set c 1": {"submit"},
            "record info --stream s": {"read", "operate"},
            "cursor confirm c": {"submit"},
            "cursor list": {"read", "operate"},
            "cursor delete c": {"submit"},
            "record truncate --before 2 --yes": {"operate"},
        }.items():
            for role in sorted(flags, key=allowed.__contains__):
                await sh(f"{line} {flags[role]}", input=b"b", exits=0 if role in allowed else 9)
        assert "submit" in (await sh(f"record follow --cursor c {flags['read']}", exits=9)).stderr


async def test_the_examples_of_the_help_work(sh, tmp_path):
    (tmp_path / "events.txt").write_text("a\nb\nc\n")
    await sh("cursor set audit 0")
    records = ("record append", "record", "record read", "record info", "record follow", "record truncate")
    for command in (*records, "cursor", "cursor list", "cursor set", "cursor confirm", "cursor delete"):
        first, second = examples_of(tuple(command.split()))
        for line in (first.removeprefix("fencepost "), second.removeprefix("fencepost ")):
            assert line.startswith(command)
            if command == "record follow":
                async with sh.process(line) as process:
                    assert await process.stdout.readline()
            else:
                assert (await sh(line)).stdout


def test_a_cluster_without_a_log_says_so(cluster):
    for line in ("record append a", "record append --lines", "record read", "record follow", "cursor set a 0"):
        result = run(*line.split(), "--endpoints", cluster.endpoints, input="a")
        assert (result.exit_code, result.stdout, "is not a Log" in result.stderr) == (7, "", True)


def test_the_raft_logs_commands_point_to_the_records():
    assert "see `record`" in run("log", "--help").stdout
    for verb in ("append", "read", "follow"):
        assert f"did you mean 'record {verb}'?" in run("log", verb).stderr
