"""The last lines of .ci/run tell the truth."""

import os
import re
import signal
import subprocess

import pytest

from ..processes import run_process, start_process
from .tree import ROOT

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("steps", "code", "line", "counts"),
    [
        ("step a 9 true", 0, r"passed\t\d s\ta", (1, 0, 0)),
        ("step a 9 false & wait; step b 9 true", 1, r"FAILED \(1\)\t\d s\ta", (1, 0, 1)),
        ("beside step a 9 false; join", 1, r"FAILED \(1\)\t\d s\ta", (0, 0, 1)),
        # A bare `wait` makes the shell forget the job, as the second use of its process id does.
        ("beside step a 9 true; wait; join", 0, r"passed\t\d s\ta", (1, 0, 0)),
        ("beside step a 9 true; join; beside step b 9 false; join", 1, r"FAILED \(1\)\t\d s\tb", (1, 0, 1)),
        ("whole=0; step a 9 true", 1, r"FAILED \(out of time\)\t\d s\ta", (0, 0, 1)),
        ("needs a data false && step a 9 false; step b 9 true", 0, r"left out\t\ta: needs data", (1, 1, 0)),
    ],
)
def test_the_summary_names_what_failed_or_was_left_out(tmp_path, steps, code, line, counts):
    script = f"set -euo pipefail; whole=60; . '{ROOT}/.ci/steps'; {steps}; summary"
    ran = run_process(["bash", "-c", script], cwd=tmp_path, exits=None)
    *_, named, last = ran.stdout.splitlines()
    assert ran.returncode == code
    assert re.fullmatch(f"ci: {line}", named)
    assert last.endswith("passed: {}, left out: {}, failed: {}".format(*counts))


COMMIT = "git -c user.name=a -c user.email=a@example.org commit -q --allow-empty -m a"


@pytest.mark.parametrize(
    ("between", "repeated"),
    [("resume=true", "b"), ("", "ab"), (f"resume=true; {COMMIT}", "ab"), ("resume=true; touch new", "ab")],
)
def test_a_resumed_run_skips_only_what_has_passed_on_its_commit(tmp_path, between, repeated):
    def run(before, second):
        script = f"set -euo pipefail; whole=60; {before or ':'}; . '{ROOT}/.ci/steps'; step a 9 true; {second}; summary"
        return run_process(["bash", "-c", script], cwd=tmp_path, exits=None).stdout

    run(f"git init -q; echo build >.git/info/exclude; {COMMIT}", "step b 9 false")
    printed = run(between, "step b 9 true")
    assert re.findall(r"ci: (.) \(at most", printed) == list(repeated)
    assert printed.endswith("passed: 2, left out: 0, failed: 0\n")


def test_background_work_that_breaks_off_fails_the_run(tmp_path):
    script = f"set -euo pipefail; whole=60; . '{ROOT}/.ci/steps'; work() {{ false; step a 9 true; }}; beside work; join"
    assert run_process(["bash", "-c", script], cwd=tmp_path, exits=None).returncode == 1


def test_the_summary_repeats_the_last_lines_of_failed_steps(tmp_path):
    steps = "step a 9 sh -c 'seq 100; echo cause >&2; exit 3'; step b 9 echo fine"
    script = f"set -euo pipefail; whole=60; . '{ROOT}/.ci/steps'; {steps}; summary"
    ran = run_process(["bash", "-c", script], cwd=tmp_path, exits=None)
    printed, repeated = (set(part.splitlines()) for part in ran.stdout.split("ci: a ended with:\n"))
    assert {"1", "100", "cause", "fine"} <= printed
    assert {"1", "100", "cause", "fine"} & repeated == {"100", "cause"}


def test_only_the_test_files_of_a_failed_step_are_kept(tmp_path):
    write = "sh -c 'touch \"${PYTEST_DEBUG_TEMPROOT:?}/$0.log\"; exit $0'"
    steps = f"step a 9 {write} 1; step b 9 {write} 0; step c 9 false"
    script = f"set -euo pipefail; export TMPDIR=$PWD; whole=60; . '{ROOT}/.ci/steps'; {steps}; summary"
    ran = run_process(["bash", "-c", script], cwd=tmp_path, exits=None)
    (kept,) = tmp_path.glob("ci.*")
    assert (kept / "1.log").exists()
    assert re.findall("the files of (.*) are kept in (.*)", ran.stdout) == [("a", str(kept))]


def test_ctrl_c_ends_the_running_step(tmp_path):
    script = f"set -euo pipefail; whole=60; . '{ROOT}/.ci/steps'; step a 30 sh -c 'echo $$; exec tail -f /dev/null'"
    words = ["env", "--default-signal=INT", "bash", "-c", script]
    with start_process(words, cwd=tmp_path, stdout=subprocess.PIPE, start_new_session=True) as running:
        running.stdout.readline()
        step = int(running.stdout.readline())
        os.killpg(running.pid, signal.SIGINT)
        assert running.wait(20) == 130
    with pytest.raises(ProcessLookupError):
        os.kill(step, 0)
