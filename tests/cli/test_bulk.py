"""Submitting a file of commands: order, outcomes, resuming, exit codes."""

import asyncio
import itertools
import json
import os
import pty
import signal
import subprocess
from collections import Counter
from pathlib import Path

import pytest

from fencepost.base.errors import NoLeader
from fencepost.base.values import encode
from fencepost.cli.bulk.progress import progress_display
from fencepost.cli.bulk.rows import Row
from fencepost.cli.bulk.run import BulkRun
from fencepost.cli.bulk.summary import Fate, Summary
from fencepost.cli.output import Renderer
from fencepost.outbox.requests import AnswerStatus, Wait
from fencepost.outbox.state.codec import Command, digest

from ..processes import start_process
from .bulk_helpers import FATES, bulk, counts, write
from .nodes import Cluster, unused_address
from .running import PROGRAM, environment, run, start

pytestmark = pytest.mark.slow


def test_real_webhooks_are_applied_once_and_then_replayed(cluster: Cluster, data_folder: Path) -> None:
    source = f"@{data_folder / 'webhooks.jsonl'}"
    fields = ("--id-field", "delivery", "--lane-field", "payload.repository.full_name")
    rows = [json.loads(line) for line in (data_folder / "webhooks.jsonl").read_text().splitlines()]
    distinct = dict.fromkeys(row["delivery"] for row in rows)

    code, body = bulk(cluster, source, *fields)
    # Five deliveries appear twice in the file, byte for byte. Each second copy is a replay.
    assert (code, counts(body)) == (0, {"done": len(distinct), "replayed": len(rows) - len(distinct)})
    assert body["lines"] == body["submitted"] == len(rows) == 329

    lanes: dict[str, list[str]] = {}
    for row in rows:
        name = row["payload"].get("repository", {}).get("full_name")
        if name:
            lanes.setdefault(name, []).append(row["delivery"])
    assert max(len(lane) for lane in lanes.values()) == 230
    for name, expected in lanes.items():
        assert cluster.ids(lane=name) == list(dict.fromkeys(expected))

    code, body = bulk(cluster, source, *fields)
    assert (code, counts(body)) == (0, {"replayed": 329})


def test_order_within_a_lane_survives_refusals(cluster: Cluster, tmp_path: Path) -> None:
    rows = [{"id": f"{lane}{number}", "lane": lane} for number in range(8) for lane in "ab"]
    # The first command of a lane is refused three times. The following ones must not overtake it.
    lost = (AnswerStatus.RETRY, "LEADERSHIP_LOST")
    cluster.tap.turned_away = {"a0": [lost] * 3, "a3": [lost], "b1": [lost] * 2}
    code, body = bulk(cluster, write(tmp_path / "rows", rows), "--lane-field", "lane")
    assert (code, counts(body)) == (0, {"done": 16})
    for lane in "ab":
        assert cluster.ids(lane=lane) == [f"{lane}{number}" for number in range(8)]
    assert cluster.tap.turned_away == {"a0": [], "a3": [], "b1": []}


def test_a_command_is_submitted_without_waiting_for_the_previous_one_of_its_lane_to_execute(
    cluster: Cluster, tmp_path: Path
) -> None:
    cluster.held.add("m0")
    source = write(tmp_path / "rows", [{"id": f"m{number}", "lane": "m"} for number in range(3)])
    process = start("submit", "bank", "pay", "--bulk", source, "--lane-field", "lane", "--endpoints", cluster.endpoints)
    cluster.wait_for("m2", "committed")
    cluster.wait_for("m0", "dispatched")
    cluster.held.remove("m0")
    stdout, _ = process.communicate(timeout=20)
    assert process.returncode == 0
    assert b"\ndone           3\n" in stdout


def test_malformed_lines_are_refused_and_the_others_are_submitted(cluster: Cluster, tmp_path: Path) -> None:
    rows = [{"id": "a"}, "{", {"no": "id"}, {"id": True}, "", {"id": 7}, {"id": None}, {"id": ["x"]}]
    source = write(tmp_path / "rows", rows)
    code, body = bulk(cluster, source)
    assert (code, counts(body)) == (2, {"done": 2, "refused": 5})
    assert sorted(cluster.ids()) == ["7", "a"]
    assert [(problem["line"], problem["message"].split(";")[0]) for problem in body["problems"]] == [
        (2, "the payload is not JSON: Expecting property name enclosed in double quotes at column 2"),
        (3, "the line has no 'id', where --id-field looks for the id"),
        (4, "the id at id is true, not a string or an integer"),
        (7, "the line has no 'id', where --id-field looks for the id"),
        (8, 'the id at id is ["x"], not a string or an integer'),
    ]
    result = run("submit", "ledger", "credit", "--bulk", source, "--endpoints", cluster.endpoints)
    assert "warning: line 3: refused: COMMAND_INVALID: the line has no 'id', where --id-field looks " in result.stderr


def test_a_byte_order_mark_is_ignored_and_a_line_of_invalid_utf8_is_refused(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "rows").write_bytes(b'\xef\xbb\xbf{"id": "bom"}\n{"id": "\xff"}\n')
    code, body = bulk(cluster, f"@{tmp_path}/rows")
    assert (code, counts(body), cluster.ids()) == (2, {"done": 1, "refused": 1}, ["bom"])
    advice = "save the file as UTF-8, or name its encoding, as in --encoding cp1252"
    assert body["problems"][0]["message"] == f"character 9 is not UTF-8; {advice}"


def test_nested_fields_can_be_named_by_a_dotted_path(cluster: Cluster, tmp_path: Path) -> None:
    rows = [{"m": [{"k": "x"}], "p": {"v": 1}, "w": {"l": "L"}}, {"m": [{"k": "y"}], "w": {"l": None}}]
    source = write(tmp_path / "rows", rows)
    flags = ("--id-field", "m.0.k", "--lane-field", "w.l", "--payload-field", "p")
    code, body = bulk(cluster, source, *flags, "--wait", "committed", "--allow-undefined", effect="undefined")
    assert (code, counts(body)) == (2, {"done": 1, "refused": 1})
    assert body["problems"][0]["message"] == "the line has no 'p', where --payload-field looks for the payload"
    assert (cluster.ids(lane="L"), cluster.get("x")["payload"]) == (["x"], '{"v":1}')
    code, body = bulk(cluster, source, *flags[:4], "--lane-missing", "error")
    assert body["problems"][-1]["message"] == "the line has no 'w.l', where --lane-field looks for the lane"


def test_a_reused_id_exits_with_6_and_a_failed_command_with_8(cluster: Cluster, tmp_path: Path) -> None:
    rows = [{"id": "twice", "v": 1}, {"id": "twice", "v": 2}, {"id": "once"}]
    code, body = bulk(cluster, write(tmp_path / "rows", rows), "--window", "1")
    assert (code, counts(body), body["conflicts"]) == (6, {"done": 2, "refused": 1}, 1)
    source = write(tmp_path / "rows", [{"id": "debit"}])
    for _ in range(2):  # A failure that is replayed is still a failure.
        code, body = bulk(cluster, source, effect="debit")
        assert (code, counts(body)) == (8, {"failed": 1})


def test_stop_on_error_submits_nothing_after_the_first_bad_line(cluster: Cluster, tmp_path: Path) -> None:
    source = write(tmp_path / "rows", [{"id": "before"}, "{", {"id": "after"}])
    code, body = bulk(cluster, source, "--stop-on-error", "--window", "1")
    assert (code, counts(body)) == (2, {"done": 1, "refused": 1, "not_submitted": 1})
    assert body["stopped"] == "at line 2: COMMAND_INVALID"
    assert cluster.ids() == ["before"]


def test_an_unanswered_command_blocks_its_lane_with_stop_on_error(cluster: Cluster, tmp_path: Path) -> None:
    cluster.tap.unanswered.add("u1")
    rows = [{"id": f"u{number}", "lane": "u"} for number in range(4)]
    # The first row is submitted without the short timeout.
    bulk(cluster, write(tmp_path / "rows", rows[:1]), "--lane-field", "lane")
    flags = ("--lane-field", "lane", "--timeout", "500ms", "--stop-on-error")
    code, body = bulk(cluster, write(tmp_path / "rows", rows), *flags)
    assert (code, counts(body)) == (5, {"replayed": 1, "unknown": 1, "not_submitted": 2})
    assert {identity for identity, _ in cluster.tap.submissions} == {"u0", "u1"}
    cluster.tap.unanswered.clear()
    cluster.wait_for("u1", "succeeded")
    code, body = bulk(cluster, f"@{tmp_path}/rows", "--lane-field", "lane")
    assert (code, counts(body)) == (0, {"replayed": 2, "done": 2})
    assert cluster.ids(lane="u") == ["u0", "u1", "u2", "u3"]


def test_the_run_stops_when_the_cluster_is_unreachable(leaderless: Cluster, tmp_path: Path) -> None:
    rows = [{"id": f"{number}"} for number in range(20)]
    source = write(tmp_path / "rows", rows)
    code, body = bulk(leaderless, source, "--window", "4", "--timeout", "300ms")
    assert code == 4
    # The run stops once the commands in flight have timed out, instead of trying every remaining line.
    assert (counts(body), body["unread"] > 0) == ({"not_submitted": 20}, True)
    assert "NO_LEADER" in body["stopped"]
    result = run(
        "submit",
        "bank",
        "pay",
        "--bulk",
        source,
        "--endpoints",
        unused_address(),
        "--timeout",
        "300ms",
        "--window",
        "2",
    )
    assert result.exit_code == 3
    assert "run the same command again: operation ids make it safe" in result.stdout
    assert result.stderr.count("not submitted: NO_ENDPOINT") == 1, "once, not for each line under way"


def test_a_refused_client_is_not_reported_as_refused_commands(cluster: Cluster, tmp_path: Path) -> None:
    source = write(tmp_path / "rows", [{"id": f"{number}"} for number in range(20)])
    submit = ("submit", "ledger", "credit", "--bulk", source, "--endpoints", cluster.endpoints, "--window", "4")
    # Run the client in a subprocess, so that the nodes' log of the refusal does not mix with its output.
    process = start(*submit, "-o", "json", FENCEPOST_CLUSTER_ID="other")
    body = json.loads(process.communicate(timeout=20)[0])
    assert (process.returncode, cluster.ids()) == (3, [])
    assert (counts(body), body["unread"] > 0) == ({"not_submitted": 20}, True)
    assert "CLUSTER_MISMATCH" in body["stopped"]


def test_a_resume_file_skips_finished_commands(cluster: Cluster, tmp_path: Path) -> None:
    source = write(tmp_path / "rows", [{"id": "r1"}, {"id": "r2"}, {"id": "r3"}])
    journal = tmp_path / "journal"
    bulk(cluster, write(tmp_path / "first", [{"id": "r1"}, {"id": "r2"}]), "--resume-file", str(journal))
    with journal.open("ab") as file:
        file.write(b'{"line": 3, "id": "r3", "dig')  # As if the writer was killed in the middle of a line.
    cluster.tap.submissions.clear()
    code, body = bulk(cluster, source, "--resume-file", str(journal))
    assert (code, counts(body), body["resumed"], body["submitted"]) == (0, {"done": 3}, 2, 1)
    assert {identity for identity, _ in cluster.tap.submissions} == {"r3"}
    assert [json.loads(line)["fate"] for line in journal.read_text().splitlines()[1:]] == ["done"] * 3
    # An input line that was edited after the first run is not skipped. It is sent, and reported as a conflict.
    code, body = bulk(cluster, write(tmp_path / "rows", [{"id": "r1", "v": 2}]), "--resume-file", str(journal))
    assert (code, body["conflicts"]) == (6, 1)


def test_a_resume_file_that_ends_within_its_first_line_is_begun_again(cluster: Cluster, tmp_path: Path) -> None:
    (journal := tmp_path / "journal").write_text('{"fencepost": "bu')
    source = write(tmp_path / "rows", [{"id": "h1"}])
    assert [bulk(cluster, source, "--resume-file", str(journal))[1]["resumed"] for _ in range(2)] == [0, 1]


def test_a_resume_file_records_only_final_outcomes(cluster: Cluster, tmp_path: Path) -> None:
    """A command that is only committed is not recorded as done, so a later run still waits for its outcome."""
    source, journal = write(tmp_path / "rows", [{"id": "o1"}, {"id": "o2"}]), tmp_path / "journal"
    code, _ = bulk(cluster, source, "--resume-file", str(journal), "--wait", "committed")
    assert (code, len(journal.read_text().splitlines())) == (0, 1)
    code, body = bulk(cluster, source, "--resume-file", str(journal))
    assert (code, body["resumed"], body["submitted"]) == (0, 0, 2)
    assert len(journal.read_text().splitlines()) == 3


def test_a_resume_file_does_not_call_a_command_failed_that_has_succeeded_since(tmp_path):
    with Cluster(tmp_path, handlers=True) as cluster:
        source = write(tmp_path / "rows", [{"id": "stays"}, {"id": "repaired"}])
        words = ("submit", "bank", "decline", "--bulk", source, "--resume-file", str(tmp_path / "journal"))
        words += ("--endpoints", cluster.endpoints, "-o", "json")
        assert counts(json.loads(run(*words).stdout)) == {"failed": 2}
        cluster.client.resolve("repaired", "done", note="paid by hand")
        body = json.loads(run(*words).stdout)
        assert (counts(body), body["resumed"]) == ({"failed": 1, "replayed": 1}, 1)


def resume_file_from_elsewhere(cluster, tmp_path, owner):
    """A resume file that says "done" for two commands, of which the cluster knows the first."""
    rows = [{"id": f"{tmp_path.name}-{name}"} for name in ("known", "lost")]
    bulk(cluster, write(tmp_path / "rows", rows[:1]), "--resume-file", str(tmp_path / "journal"))
    head, line = map(json.loads, (tmp_path / "journal").read_text().splitlines())
    lost = Command(rows[1]["id"], "ledger", "credit", "", encode(rows[1]))
    entries = [line, line | {"id": lost.operation_id, "digest": digest(lost).hex()}]
    entries = [{key: value for key, value in (each | owner).items() if value} for each in entries]
    write(tmp_path / "journal", [head, *entries])
    return write(tmp_path / "rows", rows), "--resume-file", str(tmp_path / "journal")


@pytest.mark.parametrize(
    ("owner", "resumed"),
    [({"cluster": "rehearsal"}, 0), ({"incarnation": 7}, 1), ({"cluster": "", "incarnation": 0}, 1), ({}, 1)],
    ids=["cluster", "incarnation", "release", "founding"],
)
def test_a_resume_file_does_not_answer_for_another_history(cluster, tmp_path, owner, resumed):
    arguments = resume_file_from_elsewhere(cluster, tmp_path, owner)
    code, body = bulk(cluster, *arguments)
    assert (code, body["resumed"], body["submitted"]) == (0, resumed, 2 - resumed)
    assert cluster.get(f"{tmp_path.name}-lost")["state"] == "succeeded"
    assert bulk(cluster, *arguments)[1]["resumed"] == 2


def test_a_command_that_may_have_been_forgotten_is_not_submitted_again(cluster, tmp_path):
    arguments = resume_file_from_elsewhere(cluster, tmp_path, {"incarnation": 7})
    cluster.tap.rewrite["status"] = lambda body: body | {"outbox": body["outbox"] | {"forgotten": 1}}
    code, body = bulk(cluster, *arguments)
    assert (code, counts(body), body["submitted"], body["stopped"]) == (5, {"done": 1, "unknown": 1}, 0, None)


def test_a_line_of_an_earlier_release_stands_if_its_command_may_have_been_forgotten(cluster, tmp_path):
    arguments = resume_file_from_elsewhere(cluster, tmp_path, {"cluster": "", "incarnation": 0})
    cluster.tap.rewrite["status"] = lambda body: body | {"outbox": body["outbox"] | {"forgotten": 1}}
    code, body = bulk(cluster, *arguments)
    assert (code, counts(body), body["submitted"]) == (0, {"done": 2}, 0)


def test_a_dry_run_checks_every_line_and_submits_nothing(cluster, tmp_path):
    source = write(tmp_path / "rows", [{"id": "d1"}, "{", {"id": "d1"}, {"id": "d1", "v": 2}, {"id": "d2"}])
    words = ("submit", "ledger", "credit", "--bulk", source, "--dry-run", "--resume-file", str(tmp_path / "journal"))
    result = run(*words, "--endpoints", cluster.endpoints, "-o", "json")
    body = json.loads(result.stdout)
    assert [body[key] for key in ("lines", "valid", "repeated", "refused", "conflicts")] == [5, 2, 1, 2, 1]
    assert (result.exit_code, [each["line"] for each in body["problems"]]) == (6, [2, 4])
    assert (cluster.tap.submissions, (tmp_path / "journal").exists()) == ([], False)
    offline = run(*words[:4], write(tmp_path / "rows", [{"id": 1}]), "--dry-run", "--endpoints", unused_address())
    assert (offline.exit_code, "nothing was submitted" in offline.stdout) == (0, True)


def test_a_dry_run_fails_if_it_cannot_check_the_names_on_request(tmp_path):
    words = ("submit", "ledger", "credit", "--bulk", write(tmp_path / "rows", [{"id": "d1"}]), "--dry-run")
    words += ("--endpoints", unused_address(), "--timeout", "200ms")
    assert (run(*words).exit_code, run(*words, "--check-names").exit_code) == (0, 3)


EFFECTS_WITH_FIELDS = """
[resources.sql]
kind = "sqlite"
path = "notes.db"
effects.e.sql = "SELECT :operation_id, :note, :id.optional"
[resources.files]
kind = "file"
path = "."
effects.e.steps = [["append", "{id}.txt", "{lane} {note}"]]
[resources.api]
kind = "http"
url = "http://127.0.0.1:1"
guarantee = "keyed"
effects.e = {path = "/{id}", headers = {X-Note = "{note}"}}
"""


def test_a_dry_run_names_the_fields_that_the_effect_misses(tmp_path):
    texts = ('{"id": 1, "Note": "a"}', '[\n{"id": 1, "Note": "a"}\n]')
    with Cluster(tmp_path, definitions=EFFECTS_WITH_FIELDS) as cluster:
        for resource, text in itertools.product(("sql", "files", "api"), texts):
            words = ("submit", resource, "e", "--bulk", "--dry-run", "--endpoints", cluster.endpoints)
            result = run(*words, write(tmp_path / "rows", [text]))
            assert result.exit_code == 2
            assert "the effect needs 'note', but the payload has" in result.stderr
            corrected = run(*words, write(tmp_path / "rows", [text.lower()]))
            assert (corrected.exit_code, corrected.stderr) == (0, "")


@pytest.mark.parametrize("flags", [(), ("--dry-run",), ("--id-prefix", "p-")])
@pytest.mark.parametrize(
    ("text", "warning"),
    [
        ("", "no commands"),
        ("id,note", "no commands"),
        ("[]", "no commands"),
    ],
)
def test_input_that_is_hardly_intended_gives_one_warning(cluster, tmp_path, flags, text, warning):
    source = write(tmp_path / "rows", [text])
    result = run("submit", "ledger", "credit", "--bulk", source, "--endpoints", cluster.endpoints, *flags)
    assert (result.exit_code, result.stderr.count(warning)) == (0, 1)


def test_a_dry_run_asks_again_for_the_lines_that_the_leader_has_not_answered(cluster, tmp_path):
    rows = [{"id": f"asked-{number}"} for number in range(300)]
    bulk(cluster, write(tmp_path / "rows", rows[::3]))
    cluster.tap.rewrite["command.check"] = lambda reply: reply | {"forecasts": reply["forecasts"][:64]}
    bulk_check = ("submit", "ledger", "credit", "--bulk", write(tmp_path / "rows", rows), "--dry-run", "-o", "json")
    body = json.loads(run(*bulk_check, "--endpoints", cluster.endpoints).stdout)
    assert (body["new"], body["replayed"]) == (200, 100)


def test_an_id_prefix_changes_the_id_and_not_the_payload(cluster, tmp_path):
    assert bulk(cluster, write(tmp_path / "rows", [{"id": 7}]), "--id-prefix", "refund-")[0] == 0
    assert cluster.get("refund-7")["payload"] == '{"id":7}'


@pytest.mark.endure
@pytest.mark.parametrize(("line", "code"), [('{"id": "from-fifo"}', 143), ("{]", 2)], ids=["signal", "error"])
def test_a_run_ends_while_its_named_pipe_stays_open(cluster, tmp_path, line, code):
    os.mkfifo(pipe := tmp_path / "pipe")
    words = ("submit", "bank", "pay", "--bulk", f"@{pipe}", "--stop-on-error", "--endpoints", cluster.endpoints)
    with start(*words) as process, pipe.open("w") as writer:
        print(line, file=writer, flush=True)
        if code == 143:
            cluster.wait_for("from-fifo", "succeeded")
            process.terminate()
        assert process.wait(timeout=20) == code


def test_an_unrelated_file_is_not_used_as_a_resume_file(cluster: Cluster, tmp_path: Path) -> None:
    source = write(tmp_path / "rows", [{"id": "a"}])
    for text in ("precious\n", "precious", '{"fencepost": "bulk-journal", "version": 2}\n'):
        (tmp_path / "other").write_text(text)
        result = run(
            "submit",
            "bank",
            "pay",
            "--bulk",
            source,
            "--resume-file",
            f"{tmp_path}/other",
            "--endpoints",
            cluster.endpoints,
        )
        assert result.exit_code == 2
        assert "is not a resume file of this version; nothing was sent" in result.stderr
        assert (tmp_path / "other").read_text() == text
    assert cluster.tap.submissions == []


def test_a_resume_file_in_use_is_refused(cluster: Cluster, tmp_path: Path) -> None:
    cluster.held.add("locked")
    source, journal = write(tmp_path / "rows", [{"id": "locked"}]), f"{tmp_path}/journal"
    command = ("submit", "bank", "pay", "--bulk", source, "--resume-file", journal, "--endpoints", cluster.endpoints)
    first = start(*command)
    cluster.wait_for("locked", "dispatched")
    second = run(*command)
    assert (second.exit_code, "another submission uses it" in second.stderr) == (2, True)
    cluster.held.remove("locked")
    first.communicate(timeout=20)
    assert first.returncode == 0


def test_lines_from_a_pipe_are_submitted_as_they_come(cluster: Cluster) -> None:
    process = start("submit", "bank", "pay", "--bulk", "-", "--endpoints", cluster.endpoints)
    assert process.stdin is not None
    process.stdin.write(b'{"id": "p1"}\n')
    process.stdin.flush()
    cluster.wait_for("p1", "succeeded")
    stdout, _ = process.communicate(b'{"id": "p2"}', timeout=20)
    assert (process.returncode, cluster.ids()) == (0, ["p1", "p2"])
    assert b"\ndone           2\n" in stdout


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143), (signal.SIGHUP, 129)])
def test_an_interrupted_run_still_prints_its_summary(cluster: Cluster, tmp_path: Path, number: int, code: int) -> None:
    cluster.held.add(f"slow{code}")
    options = ("--endpoints", cluster.endpoints, "-ojson", "--window=1", "--results", str(tmp_path / "results"))
    process = start("submit", "bank", "pay", "--bulk", "-", *options)
    assert process.stdin is not None
    process.stdin.write(b'{"id": "quick%d"}\n{"id": "slow%d"}\n' % (code, code))
    process.stdin.flush()
    cluster.wait_for(f"slow{code}", "dispatched")  # With --window=1, the first line has been answered by now.
    process.send_signal(number)
    # Leave stdin open: a thread that is blocked reading it must not keep the process alive.
    process.wait(timeout=20)
    assert process.returncode == code
    assert process.stdout is not None
    assert counts(json.loads(process.stdout.read())) == {"done": 1, "unknown": 1}
    states = [json.loads(line)["state"] for line in (tmp_path / "results").read_text().splitlines()]
    assert states == ["succeeded", "unknown"]
    for stream in (process.stdin, process.stdout, process.stderr):
        if stream is not None:
            stream.close()


def test_the_exit_code_of_a_run_with_mixed_outcomes_follows_a_fixed_precedence() -> None:
    def code(error: NoLeader | None = None, conflicts: int = 0, **fates: int) -> int:
        return Summary(
            fates=Counter({Fate(fate): number for fate, number in fates.items()}),
            first_error=error,
            conflicts=conflicts,
        ).exit_code

    away = NoLeader("no leader")
    assert code(away, 1, unknown=1, not_submitted=1, failed=1, refused=1) == 5
    assert code(away, 1, not_submitted=1, failed=1, refused=1) == 4
    assert code(None, 1, not_submitted=1, failed=1, refused=1) == 6
    assert code(None, 0, not_submitted=1, failed=1, refused=1) == 8
    assert code(None, 0, not_submitted=1, refused=1) == 2
    assert code(None, 0, done=3, replayed=1) == 0


async def test_progress_is_printed_as_plain_lines_without_a_terminal(capsys: pytest.CaptureFixture[str]) -> None:
    summary = Summary(fates=Counter({Fate.DONE: 1, Fate.REFUSED: 1}))
    async with progress_display(Renderer(), summary, 3, line_every_s=0):
        for _ in range(3):
            await asyncio.sleep(0)
    assert capsys.readouterr().err.splitlines()[0] == "2 of 3 lines: 1 done, 1 refused"


def test_progress_is_displayed_on_a_terminal(cluster: Cluster, tmp_path: Path) -> None:
    source = write(tmp_path / "rows", [{"id": f"bar{number}"} for number in range(5)])
    terminal, inner = pty.openpty()
    command = ("submit", "bank", "pay", "--bulk", source, "--endpoints", cluster.endpoints)
    process = start_process(
        [*PROGRAM, *command], env=environment(TERM="xterm", COLUMNS="120"), stdout=subprocess.PIPE, stderr=inner
    )
    os.close(inner)
    shown = b""
    while chunk := _read(terminal):
        shown += chunk
    stdout, _ = process.communicate(timeout=20)
    os.close(terminal)
    assert process.returncode == 0
    assert b"5/5" in shown
    assert b"5 done" in shown
    assert b"\ndone           5\n" in stdout


def _read(terminal: int) -> bytes:
    try:
        return os.read(terminal, 4096)
    except OSError:  # how Linux says that the other end has closed
        return b""


def test_wait_committed_submits_each_command_only_once(cluster: Cluster, tmp_path: Path) -> None:
    source = write(tmp_path / "rows", [{"id": "w1", "lane": "w"}, {"id": "w2"}])
    code, body = bulk(cluster, source, "--wait", "committed", "--lane-field", "lane")
    assert (code, counts(body)) == (0, {"done": 2})
    assert sorted(cluster.tap.submissions) == [("w1", Wait.COMMITTED), ("w2", Wait.COMMITTED)]


@pytest.mark.parametrize(("error", "exit_code"), [("OPERATION_ID_EXPIRED", 6), ("TOO_LARGE", 2)])
def test_a_line_that_the_node_refuses_does_not_stop_the_run(cluster, tmp_path, error, exit_code):
    cluster.tap.turned_away[f"{error}-0"] = [(AnswerStatus.REFUSED, error)]
    rows = [{"id": f"{error}-{number}", "k": "k"} for number in range(3)]
    code, body = bulk(cluster, write(tmp_path / "rows", rows), "--lane-field", "k")
    assert (code, counts(body), body["stopped"]) == (exit_code, {"refused": 1, "done": 2}, None)


@pytest.mark.parametrize(("field", "warns"), [("acount", True), ("account", False)])
def test_a_lane_field_that_no_line_has_is_reported(cluster, tmp_path, field, warns):
    source = write(tmp_path / "rows", [{"id": f"{field}1", "account": "x"}, {"id": f"{field}2"}])
    result = run(
        "submit", "ledger", "credit", "--bulk", source, "--lane-field", field, "--endpoints", cluster.endpoints
    )
    assert (result.exit_code, "not ordered" in result.stderr) == (0, warns)


async def test_summary_counts_add_up_after_an_interrupt_with_the_most_commands_in_flight():
    sent = asyncio.Event()

    class Silent:
        async def submit(self, command, wait):
            sent.set()
            await asyncio.Future()

    async def rows():
        for line in (1, 2):
            yield Row(line, Command(str(line), "ledger", "credit", "", b"{}"))

    submission = BulkRun(Silent(), Summary(), Wait.DONE, 1, None, print, prepare=lambda: asyncio.sleep(0), explain=None)
    task = asyncio.create_task(submission.run(rows()))
    await sent.wait()
    task.cancel()
    await asyncio.wait([task])
    body = submission.summary.as_dict()
    assert body["lines"] == sum(body[fate] for fate in FATES) == body["unknown"] == 1
