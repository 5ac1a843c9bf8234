"""Submitting one command: answers, errors and exit codes."""

import fcntl
import json
import shlex
import signal
import termios
import uuid
from pathlib import Path

import pytest

from tests.waiting import eventually

from .nodes import Cluster, unused_address
from .running import error_of, run, run_json, start


def test_the_id_is_printed_before_the_command_finishes(trio: Cluster) -> None:
    result = run("submit", "ledger", "credit", '{"b": 1, "a": 2}', "--endpoints", trio.endpoints, "-o", "json")
    assert result.exit_code == 0, result.stderr
    said = json.loads(result.stderr)
    body = json.loads(result.stdout)
    assert body == {
        "apiVersion": "fencepost/v1", "kind": "Submission", "id": said["id"], "resource": "ledger", "effect": "credit",
        "lane": None, "wait": "done", "state": "succeeded", "replayed": False, "index": trio.get(said["id"])["index"],
        "term": 1, "result": {"rows": 1}, "error": None,
    }  # fmt: skip
    assert uuid.UUID(said["id"]).version == 7


def test_the_same_id_is_replayed_and_another_payload_is_a_conflict(cluster: Cluster) -> None:
    first = ("submit", "ledger", "credit", '{"cents": 1}', "--id", "op-1", "--endpoints", cluster.endpoints)
    assert run(*first).exit_code == 0
    code, body = run_json(*first)
    assert (code, body["replayed"]) == (0, True)
    result = run(*first[:3], '{"cents": 2}', *first[4:], "-o", "json")
    assert result.exit_code == 6
    error = error_of(result)
    assert (error["code"], error["committed"], error["outcome"]) == ("OPERATION_ID_REUSED", "no", "refused")
    assert error["next"] == "fencepost command show op-1"


def test_a_call_takes_a_number_for_an_id(cluster):
    assert run("submit", "ledger", "credit", "--id", "17", "--endpoints", cluster.endpoints).exit_code == 0
    assert cluster.call("command.get", id=17)["id"] == "17"


def test_a_payload_can_come_from_a_file_or_from_stdin(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "p.json").write_text('{"from": "file", "a": 2}')
    # Delay the commands, because the payload of a finished command is not kept and could not be checked.
    common = ("--endpoints", cluster.endpoints, "-q", "--not-before", "+1h", "--wait", "committed")
    assert run("submit", "ledger", "credit", f"@{tmp_path}/p.json", "--id", "f", *common).exit_code == 0
    assert run("submit", "ledger", "credit", "-", "--id", "s", *common, input='{"from": "stdin"}').exit_code == 0
    assert run("submit", "ledger", "credit", "--id", "e", *common).exit_code == 0
    payloads = {name: cluster.get(name)["payload"] for name in cluster.ids()}
    assert payloads == {"f": '{"a":2,"from":"file"}', "s": '{"from":"stdin"}', "e": "{}"}


def test_submit_can_wait_only_until_the_command_is_committed_or_accepted(cluster: Cluster) -> None:
    for wait in ("committed", "accepted"):
        code, body = run_json("submit", "ledger", "credit", "--wait", wait, "--endpoints", cluster.endpoints)
        assert (code, body["wait"], body["state"]) == (0, wait, wait)


def test_a_failed_command_says_that_it_was_committed(cluster: Cluster) -> None:
    result = run("submit", "ledger", "debit", "--id", "bad", "--endpoints", cluster.endpoints, "-o", "json")
    assert result.exit_code == 8
    assert json.loads(result.stdout)["state"] == "failed"
    error = error_of(result)
    assert (error["code"], error["committed"]) == ("COMMAND_FAILED", "yes")
    assert "NOT NULL constraint failed" in error["message"]


def test_the_suggested_command_works_as_printed(cluster: Cluster) -> None:
    result = run("submit", "ledger", "debit", "--id", "it's; reboot", "--endpoints", cluster.endpoints, "-o", "json")
    assert shlex.split(error_of(result)["next"]) == ["fencepost", "command", "show", "it's; reboot", "--history"]


@pytest.mark.parametrize(
    ("payload", "says"),
    [
        ("{", "the payload is not JSON: Expecting property name enclosed in double quotes at column 2"),
        ('{"a": NaN}', "invalid payload: NaN is not a JSON number at $.a"),
        ('{"a": 1, "a": 2}', "invalid payload: key 'a' appears twice in one object"),
        ('"\\ud800"', "invalid payload: '\\ud800' has a lone surrogate, which is not valid text"),
        ("[" * 100_000, "invalid payload: the value is nested too deeply (the limit is 512 levels)"),
    ],
)
def test_malformed_json_is_refused_before_anything_is_sent(payload: str, says: str) -> None:
    result = run("submit", "ledger", "credit", payload, "--endpoints", unused_address())
    assert result.exit_code == 2
    assert result.stderr.startswith(f"error COMMAND_INVALID: {says}\n  nothing was committed\n")


def test_submit_without_a_leader_exits_with_4_and_commits_nothing(leaderless: Cluster) -> None:
    result = run("submit", "ledger", "credit", "--endpoints", leaderless.endpoints, "--timeout", "300ms", "-o", "json")
    assert result.exit_code == 4
    error = error_of(result)
    assert (error["code"], error["committed"], error["outcome"]) == ("NO_LEADER", "no", "retry")
    assert len(error["tried"]) == 3
    assert error["next"]


def test_submit_to_a_minority_exits_with_4_and_lists_every_node(minority: Cluster) -> None:
    result = run("submit", "ledger", "credit", "--endpoints", minority.endpoints, "--timeout", "300ms")
    assert result.exit_code == 4
    assert "error NO_LEADER: " in result.stderr
    assert "nothing was committed" in result.stderr
    assert result.stderr.count("refused") >= 2, result.stderr
    for address in minority.addresses.values():
        assert f"\n  {address}" in result.stderr


def test_submit_to_an_unreachable_endpoint_exits_with_3() -> None:
    address = unused_address()
    result = run("submit", "ledger", "credit", "--endpoints", address, "--timeout", "300ms")
    assert result.exit_code == 3
    assert "error NO_ENDPOINT: " in result.stderr
    assert f"  {address}  " in result.stderr


def test_submit_to_another_cluster_exits_with_3_and_commits_nothing(cluster: Cluster) -> None:
    result = run(
        "submit", "ledger", "credit", "--endpoints", cluster.endpoints, "--timeout", "2s", FENCEPOST_CLUSTER_ID="other"
    )
    assert result.exit_code == 3
    assert "other" in result.stderr
    assert cluster.ids() == []


def test_no_answer_is_an_unknown_outcome_and_suggests_a_next_step(cluster: Cluster) -> None:
    cluster.tap.unanswered.add("op-9")
    result = run("submit", "ledger", "credit", "--id", "op-9", "--endpoints", cluster.endpoints, "--timeout", "300ms")
    assert result.exit_code == 5
    assert "error OUTCOME_UNKNOWN: " in result.stderr
    assert "fencepost command show op-9" in result.stderr


def test_an_empty_id_is_refused(cluster: Cluster) -> None:
    result = run("submit", "ledger", "credit", "--id", "", "--endpoints", cluster.endpoints)
    assert (result.exit_code, cluster.ids()) == (2, [])
    assert "error USAGE: --id is empty; nothing was sent\n" in result.stderr


@pytest.mark.slow
@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_a_signal_while_waiting_says_what_is_unknown(cluster: Cluster, number: int, code: int) -> None:
    cluster.held.add(slow := f"slow{code}")
    process = start("submit", "bank", "pay", "{}", "--id", slow, "--endpoints", cluster.endpoints)
    cluster.wait_for(slow, "dispatched")
    process.send_signal(number)
    _, stderr = process.communicate(timeout=20)
    assert process.returncode == code
    assert f"whether {slow} was committed is unknown; fencepost command show {slow}" in stderr.decode()


@pytest.mark.parametrize(("number", "code"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_a_signal_ends_submit_while_it_reads_stdin(number: int, code: int) -> None:
    process = start("submit", "ledger", "credit", "-")
    assert process.stdin is not None
    process.stdin.write(b"{")
    process.stdin.flush()
    pipe = process.stdin.fileno()

    def taken() -> bool:
        return fcntl.ioctl(pipe, termios.FIONREAD, b"\0" * 4) == b"\0" * 4  # no byte is left in it

    eventually(taken, within_s=20, what="the process reads its stdin")
    process.send_signal(number)
    assert process.wait(timeout=20) == code
    stdout, stderr = process.communicate(timeout=20)
    assert stdout + stderr.strip() == b""


def test_bulk_and_single_options_cannot_be_mixed() -> None:
    result = run("submit", "ledger", "credit", "@x", "--bulk", "--id", "a")
    assert (result.exit_code, "--id: only without --bulk" in result.stderr) == (2, True)
    result = run("submit", "ledger", "credit", "--id-field", "a")
    assert (result.exit_code, "--id-field: only with --bulk" in result.stderr) == (2, True)
    result = run("submit", "ledger", "credit", "{}", "--bulk")
    assert (result.exit_code, "give @FILE, or - for stdin" in result.stderr) == (2, True)
