"""``lead``, ``lock`` and ``scope`` as processes, against a real node."""

import asyncio
import contextlib
import json
import os
import select
import shlex
import signal
import sys
from pathlib import Path

import pytest

from fencepost import SyncClient
from fencepost.jepsen.rigs.nodes import LocalCluster

from ..processes import run_process, start_process
from ..waiting import eventually
from .main_helpers import examples_of
from .running import PROGRAM, environment, run, run_json, start

pytestmark = [pytest.mark.endure, pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")]

REPORT_STEP = "trap 'echo ended in step $step' EXIT"
FOREVER = "tail -f /dev/null"
# A shell that dies at SIGTERM, and its child that reports the signal and continues.
STUBBORN = f"""sh -c 'trap "echo TERM" TERM; echo $$ $FENCEPOST_FENCING_TOKEN; while :; do {FOREVER} & wait; done'; :"""


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    cluster = LocalCluster(tmp_path_factory.mktemp("leading"), nodes=["n1"])
    with asyncio.Runner() as runner:
        try:
            cluster.start("n1")
            runner.run(cluster.ready())
            yield cluster
        finally:
            runner.run(cluster.__aexit__(None, None, None))


@pytest.fixture(autouse=True)
def launch(node, monkeypatch):
    """Starts ``fencepost ARGUMENTS -- sh -c SCRIPT`` in the cluster's folder."""
    monkeypatch.chdir(node.folder)
    with contextlib.ExitStack() as stack:

        def launch(arguments, script="", **variables):
            command = ("--", "sh", "-c", script) if script else ()
            process = stack.enter_context(start(*arguments.split(), *command, **variables))
            stack.callback(process.kill)
            return process

        yield launch


def read_until(descriptor, end):
    seen = b""
    while not seen.endswith(end.encode()):
        byte = select.select([descriptor], [], [], 60)[0] and os.read(descriptor, 1)
        assert byte, f"no {end!r} after {seen!r}"
        seen += byte
    return seen.decode()


def words(process):
    return read_until(process.stdout.fileno(), "\n").split()


def until_gone(pid):
    def gone():
        with contextlib.suppress(OSError):
            return ") Z " in Path(f"/proc/{pid}/stat").read_text()
        return True

    eventually(gone, within_s=30, what="the process ends")


def scope(name):
    return run_json("scope", "show", name)[1]


@pytest.mark.requirement(111)
def test_lock_passes_streams_token_and_exit_code_and_ends_leftover_processes(launch, node):
    show = "from fencepost.guards import *; t = environment_token(); print(t.cluster, t.scope, t)"
    process = launch("lock a/é --linger 100ms", f"{FOREVER} & {sys.executable} -c '{show}'; cat; exit 42")
    assert words(process) == [node.cluster_id, "a/é", scope("a/é")["token"]]
    output, warnings = process.communicate(b"input", 60)
    assert (output, b"terminated processes that were still running" in warnings) == (b"input", True)
    assert (process.returncode, scope("a/é")["state"]) == (42, "free")


def test_lock_keeps_the_scope_for_the_rest_of_a_pipeline(launch):
    process = launch("lock tail", "exec 3<&0; (while kill -0 $$; do :; done 2>&-; echo left; cat <&3) & exit 7")
    assert words(process) == ["left"]
    assert scope("tail")["state"] == "held"
    assert process.communicate(b"the end", 60) == (b"the end", b"")
    assert (process.returncode, scope("tail")["state"]) == (7, "free")


@pytest.mark.parametrize("given", [None, "C", "C.UTF-8"])
def test_a_job_keeps_its_locale(given):
    variables = {name: value for name, value in environment().items() if not name.startswith(("LC_", "LANG"))}
    variables |= {"LC_CTYPE": given} if given else {}
    job = [*PROGRAM, "lock", "locale", "--", "sh", "-c", "echo ${LC_CTYPE-None}"]
    assert run_process(job, env=variables).stdout == f"{given}\n"


def test_a_process_waiting_to_lead_survives_sighup(launch):
    holder = launch("lock hup", "echo; cat")
    words(holder)
    standby = launch("lead hup", "echo elected")
    eventually(lambda: scope("hup")["waiters"], within_s=60, what="a waiter")
    standby.send_signal(signal.SIGHUP)
    holder.stdin.close()
    assert words(standby) == ["elected"]


def test_a_failed_invocation_does_not_leave_the_scope_held(node):
    for name, text in {"garbage": "#!./n1.toml", "no-shebang": "exit $1"}.items():
        (node.folder / name).touch(0o755)
        (node.folder / name).write_text(f"{text}\n")
    for arguments, code in {
        "lock b -- no-such-program": 127, "lead b -- ./n1.toml": 126, "lead b -- ./garbage": 126, "lock b": 2,
        "lock b grep -q x": 2, "lock -- true": 2, "lock -- echo true": 2, "lock b --ttl 1ms -- true": 2,
        "scope resign b": 6, "lock b -- ./no-shebang 9": 9,
    }.items():  # fmt: skip
        assert run(*arguments.split()).exit_code == code, arguments
    assert scope("b")["state"] == "free"


def test_a_signal_ends_a_waiting_process_but_a_lease_holder_forwards_it_and_keeps_the_lease(launch):
    holder = launch(
        "lead c", "trap 'echo HUP' HUP; trap 'echo TERM' TERM; echo up; until read x; do :; done; kill -9 $$"
    )
    assert words(holder) == ["up"]
    waiter = launch("lead c", "echo never")
    eventually(lambda: scope("c")["waiters"], within_s=60, what="a waiter")
    waiter.terminate()
    assert (waiter.wait(60), waiter.stdout.read(), scope("c")["waiters"]) == (143, b"", 0)
    for name in ("HUP", "TERM"):
        holder.send_signal(signal.Signals[f"SIG{name}"])
        assert words(holder) == [name]
    for option in ("--no-wait", "--timeout=200ms"):
        assert run("lock", "c", option, "--", "true").exit_code == 4
    holder.communicate(b"\n", 60)
    assert holder.returncode == 137


def test_the_default_timeout_does_not_end_a_process_waiting_to_lead(launch):
    holder = launch("lock k --ttl 60s", "echo; cat")
    words(holder)
    standby = launch("lead k", "echo elected", FENCEPOST_TIMEOUT="1s")
    eventually(lambda: scope("k")["waiters"], within_s=60, what="a waiter")
    assert run("lock", "k", "--timeout=1500ms", "--", "true").exit_code == 4
    holder.stdin.close()
    assert words(standby) == ["elected"]


def test_list_reads_all_pages_and_a_dry_run_resigns_nobody(node, monkeypatch):
    monkeypatch.setattr("fencepost.cli.commands.scopes.scope.PAGE", 1)
    with SyncClient([node.endpoints["n1"]]) as client, client.lead("p/1", ttl_s=600), client.lead("p/2", ttl_s=600):
        assert run("scope", "resign", "p/1", "--dry-run").exit_code == 0
        items = run_json("scope", "list", "--prefix=p/")[1]["items"]
        assert [(each["scope"], each["state"]) for each in items] == [("p/1", "held"), ("p/2", "held")]


@pytest.mark.requirement(94)
def test_a_successor_starts_only_after_all_processes_of_the_resigned_holder_have_ended(launch):
    holder = launch("lock d --ttl 5s", f"timeout 120 {STUBBORN}")  # timeout starts another process group.
    pid, token = words(holder)
    watcher = launch("scope watch d -o jsonl")
    assert json.loads("".join(words(watcher)))["token"] == token
    successor = launch("lock d", f"grep -s '^State:.S' /proc/{pid}/status; echo $FENCEPOST_FENCING_TOKEN; cat")
    eventually(lambda: scope("d")["waiters"], within_s=60, what="a waiter")
    assert run("scope", "resign", "d").exit_code == 0
    assert words(successor) == [json.loads("".join(words(watcher)))["token"]] != [token]
    assert (words(holder), holder.wait(60)) == (["TERM"], 5)


def test_a_forwarded_signal_leaves_no_orphan_in_another_process_group(launch):
    wrapper = launch("lock j", f"timeout 120 sh -c 'echo $$; exec {FOREVER}'; :")
    [pid] = words(wrapper)
    wrapper.terminate()
    assert wrapper.wait(60) == 143
    until_gone(pid)


def test_a_child_process_that_waits_for_its_own_scope_is_warned(launch):
    outer = launch("lock h", shlex.join([*PROGRAM, "lock", "h", "--", "true"]))
    read_until(outer.stderr.fileno(), "not reentrant")


def test_the_child_process_ends_if_the_wrapper_is_stopped_or_killed(launch):
    wrapper, indexes = launch("lead e --ttl 3s", STUBBORN), []
    for number in (signal.SIGSTOP, signal.SIGKILL):
        pid, token = words(wrapper)
        indexes.append(int(token.split(".")[1]))
        wrapper.send_signal(number)
        assert words(wrapper) == ["TERM"]
        until_gone(pid)
        wrapper.send_signal(signal.SIGCONT)
    assert indexes[0] < indexes[1]


def test_the_child_process_ends_if_the_watchdog_is_killed(launch):
    wrapper = launch("lock f", STUBBORN)
    pid, _ = words(wrapper)
    watchdog = run_process(["pgrep", "-P", str(wrapper.pid), "-f", "watchdog.py"], text=False).stdout
    os.kill(int(watchdog), signal.SIGKILL)
    until_gone(pid)
    assert wrapper.wait(60) == 1


@pytest.mark.parametrize("pipe", ["", "| cat"])
def test_the_child_process_reads_the_terminal_and_obeys_job_control(pipe):
    lock = shlex.join([*PROGRAM, "lock", "g", "--ttl=60s", "--", "sed", "-u", "s/^/got /"])
    script = f"set -mo pipefail; {REPORT_STEP}; {lock} {pipe}; echo suspended; step=1; fg; step=2"
    converse(script, ("a\n", "got a"), ("\x1a", "suspended"), ("b\n", "got b"), ("\x03", "ended in step 1"))


def test_ctrl_c_also_ends_the_calling_script():
    lock = shlex.join([*PROGRAM, "lock", "i", "--ttl=60s", "--", "sed", "-u", "s/^/got /"])
    script = f"{REPORT_STEP}; step=1; {lock}; step=2"
    converse(script, ("a\n", "got a"), ("\x03", "ended in step 1"))
    assert scope("i")["state"] == "free"


def converse(script, *steps):
    terminal, child = os.openpty()
    with start_process(["bash", "-c", script], preexec_fn=lambda: os.login_tty(child), env=environment()):
        os.close(child)
        try:
            for typed, shown in steps:
                os.write(terminal, typed.encode())
                read_until(terminal, shown)
        finally:
            os.close(terminal)


def test_the_examples_in_the_help_work(launch, node):
    for name in ("scheduler", "worker", "migrate", "report"):
        (node.folder / name).symlink_to("/bin/true")
    for path in ("lead", "lock", "scope", "scope list", "scope show", "scope watch", "scope script", "scope resign"):
        if path == "scope":
            words(launch("lock scheduler --holder me", "echo; cat"))
            assert [each["holder"] for each in run_json("scope", "list", "--prefix=sch")[1]["items"]] == ["me"]
        first, second = (each.removeprefix("fencepost ") for each in examples_of(path.split()))
        for example in (first, second):
            assert words(launch(example)) if "watch" in path else run(*example.split()).exit_code == 0, example
