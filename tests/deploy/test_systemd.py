import asyncio
import socket
import sys
import uuid

import pytest

from fencepost.jepsen.rigs.nodes import LocalCluster
from fencepost.server.process.systemd import Notifier

from .files import UNIT, tool

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="systemd runs on Linux")


@pytest.fixture
def manager():
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as listener:
        listener.setblocking(False)
        yield listener


@pytest.mark.endure
def test_systemd_accepts_the_unit(tmp_path):
    unit = tmp_path / "fencepost@n1.service"
    unit.write_text(UNIT.read_text().replace("/opt/fencepost", sys.prefix))
    assert "fencepost" not in tool("systemd-analyze", "verify", unit)  # An unknown key only prints a warning.


@pytest.mark.endure
async def test_a_node_without_a_quorum_reports_ready_feeds_the_watchdog_and_reports_stopping(tmp_path, manager):
    name = uuid.uuid4().hex
    manager.bind(f"\0{name}")
    environment = {"NOTIFY_SOCKET": f"@{name}", "WATCHDOG_USEC": "900000"}

    def receive():
        return asyncio.get_running_loop().sock_recv(manager, 100)

    async with asyncio.timeout(60), LocalCluster(tmp_path, environment=environment) as cluster:
        cluster.start("n1")
        assert await receive() == b"READY=1"
        socket.create_connection(tuple(cluster.endpoints["n1"].split(":"))).close()
        assert [await receive() for _ in range(3)] == [b"WATCHDOG=1"] * 3
        cluster.processes["n1"].terminate()
        while (message := await receive()) == b"WATCHDOG=1":
            pass
        assert message == b"STOPPING=1"


@pytest.mark.parametrize("watchdog", [{}, {"WATCHDOG_USEC": "soon"}, {"WATCHDOG_USEC": "1", "WATCHDOG_PID": "0"}])
async def test_a_missing_socket_or_an_unusable_watchdog_is_ignored(tmp_path, monkeypatch, manager, watchdog):
    monkeypatch.chdir(tmp_path)
    environment = {"NOTIFY_SOCKET": "notify", **watchdog}
    notifier = Notifier(environment)
    notifier.ready()
    manager.bind("notify")
    notifier.ready()
    notifier.stopping()
    notifier.close()
    assert [manager.recv(100), manager.recv(100)] == [b"READY=1", b"STOPPING=1"]
    assert environment == {}
