"""Three machines, each of which maps its own name to 127.0.1.1, as Debian and Ubuntu do."""

import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from ..cli.running import environment
from ..own_network import in_own_network
from ..processes import run_process, started
from ..waiting import eventually
from .files import JOIN_NETWORK, tool

pytestmark = pytest.mark.endure

NAMES = {1: "alpha", 2: "beta", 3: "gamma"}
FENCEPOST = f"{sys.prefix}/bin/fencepost"
SETTING = "listen_beyond_loopback = true"
OTHER_NETWORK = "192.0.2.1"


class Machine:
    def __init__(self, number, stack):
        self.file, self.log, self._stack = f"n{number}.toml", Path(f"n{number}.log"), stack
        lines = (f"{'127.0.1.1' if each == number else f'10.0.0.{each}'} {name}\n" for each, name in NAMES.items())
        Path(f"hosts{number}").write_text("127.0.0.1 localhost\n" + "".join(lines))
        joining = JOIN_NETWORK.format(number=number, pid=os.getpid())
        setup = f"mount --bind hosts{number} /etc/hosts; ip address add {OTHER_NETWORK} dev lo; {joining}"
        command = ["unshare", "--mount", "--net", "sh", "-ec", setup, "sh", "sh", "-c", "echo; exec cat"]
        holder = stack.enter_context(started(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert holder.stdout.readline()
        self._inside = ["nsenter", "--target", str(holder.pid), "--mount", "--net", f"--wd={Path.cwd()}"]

    def start(self):
        command = [*self._inside, FENCEPOST, "node", "start", "--config", self.file]
        with self.log.open("w") as log:
            self.node = self._stack.enter_context(started(command, env=environment(), stderr=log))

    def run(self, line):
        command = [*self._inside, FENCEPOST, *line.split()]
        return run_process(command, env=environment(), exits=None)

    def accepts_on(self, host):
        command = [*self._inside, "bash", "-c", f"exec 3<>/dev/tcp/{host}/7101"]
        return run_process(command, exits=None).returncode == 0


def machines(stack, *flags):
    tool("sh", "-ec", "ip link add switch up type bridge")
    nodes = ",".join(f"n{number}={name}:7001" for number, name in NAMES.items())
    tool(FENCEPOST, "cluster", "init", "--out", ".", "--nodes", nodes, *flags, env=environment())
    return [Machine(number, stack) for number in NAMES]


def start_and_serve(found):
    for each in found:
        each.start()
    eventually(lambda: found[0].run("check health --strict").returncode == 0, within_s=90, what="a healthy cluster")
    assert not any("port_on_loopback" in each.log.read_text() for each in found)
    assert "127.0.1.1" not in found[1].run(f"node check-config {found[1].file}").stderr


def test_the_files_of_cluster_init_work_with_tls(request, tmp_path, monkeypatch):
    if not in_own_network(request):
        return
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        found = machines(stack, "--tls")
        start_and_serve(found)
        assert found[0].accepts_on(OTHER_NETWORK)


def test_files_without_the_setting_are_diagnosed_and_the_remedy_opens_no_other_network(request, tmp_path, monkeypatch):
    if not in_own_network(request):
        return
    monkeypatch.chdir(tmp_path)
    with ExitStack() as stack:
        found = machines(stack, "--insecure")
        written = {Path(each.file): Path(each.file).read_text() for each in found}
        for path, text in written.items():
            path.write_text(text.replace(SETTING, ""))
        for each in found:
            each.start()
        eventually(lambda: all("node_started" in each.log.read_text() for each in found), within_s=60, what="starts")
        status = found[0].run("status")
        for said in (found[0].run("node check-config n1.toml").stderr, found[0].log.read_text(), status.stderr):
            assert "only on the loopback address 127.0.1.1, where n2, n3 cannot reach it" in said
            assert f"set {SETTING} in [node]" in said
        assert "n2, n3 may run with the same fault" in status.stderr
        assert (status.returncode, "node start" in status.stderr, "start those" in status.stderr) == (4, False, False)

        for each, (path, text) in zip(found, written.items(), strict=True):
            each.node.terminate()
            each.node.wait()
            path.write_text(text)
        start_and_serve(found)
        assert not found[0].accepts_on(OTHER_NETWORK)
