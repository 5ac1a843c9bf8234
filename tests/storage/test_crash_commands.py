"""Tests ``fencepost debug storage-workload``, which writes to a real disk, and ``storage-recover``, which checks it."""

import os
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from fencepost.jepsen.crashes.real import AcksInvalid, live_on, read_acks

from ..cli.running import PROGRAM, environment, run, run_json
from ..processes import run_process, start_process

SEED, STEPS = 5, 14


@pytest.fixture
def life(tmp_path: Path) -> tuple[Path, Path]:
    """The folder of a workload that ran to completion, and the file that lists its acknowledgements."""
    folder, acks = tmp_path / "life", tmp_path / "acks"
    with acks.open("w") as file:
        live_on(folder, SEED, STEPS, lambda line: print(line, file=file), threaded=False)
    return folder, acks


def judged(folder: Path, acks: Path) -> tuple[int, dict[str, object]]:
    code, document = run_json("debug", "storage-recover", os.fspath(folder), "--acks", os.fspath(acks))
    return code, document


def contents(folder: Path) -> dict[str, bytes]:
    return {os.fspath(path): path.read_bytes() for path in sorted(folder.rglob("*")) if path.is_file()}


def test_completed_workload_passes_the_check_and_its_files_are_unchanged(life: tuple[Path, Path]) -> None:
    folder, acks = life
    before = contents(folder)
    code, document = judged(folder, acks)
    assert (code, document["verdict"], document["problems"]) == (0, "ok", [])
    assert document["acknowledged"] == len(acks.read_text().splitlines()) - 1
    assert document["second_crashes"]
    assert contents(folder) == before


def test_same_seed_gives_the_same_workload(tmp_path: Path) -> None:
    told: list[list[str]] = []
    for name in ("one", "two"):
        lines: list[str] = []
        live_on(tmp_path / name, SEED, STEPS, lines.append, threaded=name == "two")
        told.append(lines)
    assert told[0] == told[1]
    assert told[0][0] == f"plan seed {SEED} steps {STEPS}"


def test_mismatch_between_acknowledgements_and_disk_is_reported(life: tuple[Path, Path]) -> None:
    folder, acks = life
    lines = acks.read_text().splitlines(keepends=True)
    # The file acknowledges more steps than the disk holds, as if the last writes had been lost.
    shorter = folder.with_name("shorter")
    live_on(shorter, SEED, STEPS - 4, lambda line: None, threaded=False)
    code, document = judged(shorter, acks)
    assert (code, document["verdict"]) == (8, "bad")
    # The file acknowledges too few steps, so the disk holds writes that cannot have started yet.
    acks.write_text("".join(lines[:4]))
    code, document = judged(folder, acks)
    assert (code, document["verdict"]) == (8, "bad")
    assert document["problems"]


def test_effect_missing_from_the_resource_is_reported(life: tuple[Path, Path]) -> None:
    folder, acks = life
    assert "executed" in acks.read_text()
    (folder / "ledger.db").unlink()
    code, document = judged(folder, acks)
    assert code == 8
    assert "took effect" in str(document["problems"])


def test_directory_that_cannot_be_opened_fails_the_check(life: tuple[Path, Path]) -> None:
    folder, acks = life
    (folder / "n1" / "identity").unlink()
    code, document = judged(folder, acks)
    assert code == 8
    assert "it does not open: " in str(document["problems"])


def test_malformed_acknowledgement_file_is_refused(life: tuple[Path, Path]) -> None:
    folder, acks = life
    lines = acks.read_text()
    for text in ("1 open\n", lines.replace("\n3 ", "\n4 "), lines + "".join(f"{n} write 1\n" for n in range(90))):
        acks.write_text(text)
        assert run("debug", "storage-recover", os.fspath(folder), "--acks", os.fspath(acks)).exit_code == 2
    with pytest.raises(AcksInvalid, match="line 1 names no plan"):
        read_acks("hello\n")
    found = read_acks(f"plan seed 1 steps 2\n1 open boot 1 instance {'ab' * 16}\n2 wri")
    assert found is not None
    assert (found.acknowledged, found.instance_id) == (1, "ab" * 16)


def test_workload_refuses_a_directory_that_is_not_empty(life: tuple[Path, Path]) -> None:
    result = run("debug", "storage-workload", os.fspath(life[0]), "--seed", "1")
    assert result.exit_code == 2
    assert "not an empty directory" in result.stderr


@pytest.mark.scenario("S13")
@pytest.mark.endure
def test_workload_killed_after_an_acknowledgement_is_recovered(tmp_path: Path) -> None:
    """Each line of output acknowledges a durable step. The kill may interrupt the step after the last line."""
    for count in (1, 4, 9):
        folder, acks = tmp_path / f"{count}", tmp_path / f"{count}.acks"
        command = [*PROGRAM, "debug", "storage-workload", os.fspath(folder), "--seed", "5", "--steps", "40", "--thread"]
        with start_process(command, stdout=subprocess.PIPE, env=environment()) as process:
            assert process.stdout is not None
            heard = b"".join(process.stdout.readline() for _ in range(count))
            process.send_signal(signal.SIGKILL)
            heard += process.stdout.read()
        acks.write_bytes(heard)
        code, document = judged(folder, acks)
        assert code == 0, document


# -- with a tool that makes every state from the system calls ------------------------------------------


@pytest.mark.scenario("S14")
@pytest.mark.endure
@pytest.mark.parametrize("seed", [1, 2])
def test_crash_states_from_an_external_tool_are_recovered(
    seed: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """An independent tool derives the possible crash states from a trace of the workload's system calls."""
    tool = os.environ.get("FENCEPOST_CRASHSTATES", "")
    if not tool:
        pytest.skip("FENCEPOST_CRASHSTATES names no tool that enumerates the states a crash can leave")
    if shutil.which("strace") is None:
        pytest.skip("there is no strace here: apt-get install strace")
    place = tmp_path / "life"
    workload = [*PROGRAM, "debug", "storage-workload", os.fspath(place), "--seed", str(seed), "--steps", "12"]
    check = f"{shlex.join([*PROGRAM, 'debug', 'storage-recover'])} {{dir}} --acks {{acks}}"
    command = [sys.executable, tool, "--dir", os.fspath(place), "--every", "29", "--check", check, "--", *workload]
    ran = run_process(command, env=environment(), exits=None)
    with capsys.disabled():
        print(f"\nseed {seed}: {ran.stdout.strip()}")
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert "states checked" in ran.stdout
    assert ", 0 bad" in ran.stdout
